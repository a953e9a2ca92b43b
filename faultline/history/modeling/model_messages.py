"""The wording of the findings about calls."""

from __future__ import annotations

from faultline.history.arguments import restored
from faultline.history.differences import hidden_difference
from faultline.history.modeling.checked_results import result_of
from faultline.history.modeling.model_runner import with_json_keys
from faultline.history.modeling.order_search import OrderSearch
from faultline.history.operation import Operation, shortened
from faultline.history.values import sorted_set
from faultline_common.wording import plural

MODEL_IS_MISSING = (
    "the history contains calls, which need a model"
    " (pass model=CLASS, or --model on the command line)"
)
CALLS_ARE_MISSING = (
    "the history contains no calls to check against the model (record them with `history.call`)"
)
SOME_KEYS_WERE_NOT_CHECKED = "ran out of time before checking every key (increase the time limit)"
#: A result is cut off after this many characters.
RESULT_CHARACTERS = 200


def calls_are_mixed(name: str, kind: str) -> str:
    return f"{name!r} has calls, but was also used with `{kind}` (use only `call` on this key)"


def model_is_unusable(error: Exception) -> str:
    return f"the calls could not be checked. {error}"


def not_linearizable(call: Operation, expected: object, state: str, *, is_set: bool) -> str:
    seen = sorted_set(call.value) if is_set and isinstance(call.value, list) else call.value
    difference = hidden_difference(with_json_keys(seen), with_json_keys(expected))
    return (
        f"{call.of!r}.{call.invocation} returned {_shown(call.value)} to {call.process}, but the"
        f" model would have returned {_shown(expected)}{difference}, and no other order of the"
        f" calls explains it. The last agreed state was {state}"
    )


def result_was_rejected(call: Operation, rejection: str, state: str) -> str:
    result = shortened(repr(result_of(call)), RESULT_CHARACTERS)
    return (
        f"{call.of!r}.{call.invocation} returned {result} to {call.process}, but the"
        f" model rejected that ({shortened(rejection, RESULT_CHARACTERS)}), and no other order of"
        f" the calls explains it. The model's state was {state}"
    )


def model_expects_other_types(model: str, violation: str) -> str:
    return (
        f"{model} only explains the calls if it gets tuples and sets as lists, and bytes as strings"
        " (use the same types in the model as in the clients). With the arguments as the clients"
        f" passed them, {violation}"
    )


def model_expects_text(model: str, violation: str) -> str:
    return (
        f"{model} only explains the calls if it gets bytes as strings (decode the results before"
        f" you record them). With the results as the clients recorded them, {violation}"
    )


def value_should_be_unset(model: str, call: Operation) -> str:
    return (
        f"{model}.{call.invocation} returns nothing, but client {call.process} recorded"
        f" {_shown(call.value)}. Return the result from the model, or leave `value` unset."
    )


def number_was_read_as_text(call: Operation, number: str) -> str:
    return (
        f"{call.of!r}.{call.invocation} returned the string {number!r}, but the model has it as"
        " another type (convert it before you record it)"
    )


def search_gave_up(name: str, search: OrderSearch, error: Exception) -> str:
    resource = "time" if isinstance(error, TimeoutError) else "memory"
    plan = search.plan
    stuck_at = search.stuck_call
    calls = plural(len(plan.returns) + len(plan.unanswered), "call")
    return (
        f"ran out of {resource} while checking {calls} on {name!r} ({len(plan.unanswered):,}"
        f" unanswered), and found no order that gets past {stuck_at} by {stuck_at.process}"
        " (use `history.key()` to move on to fresh keys, and `fail()` for refused connections)"
    )


def _shown(value: object) -> str:
    return shortened(repr(restored(value)), RESULT_CHARACTERS)
