"""Rules for the keys that have calls. Each key's calls must be linearizable by the model."""

from __future__ import annotations

import gc
import re
from bisect import insort
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from itertools import pairwise
from operator import attrgetter

import psutil

from faultline.history.arguments import restored
from faultline.history.circumstances import Circumstances
from faultline.history.client_values import with_text_arguments
from faultline.history.coverage_rules import RARE_USES
from faultline.history.findings import Finding
from faultline.history.key_history import Key
from faultline.history.linearizability.linearization_walk import Outcome
from faultline.history.modeling import model_messages, readings
from faultline.history.modeling.call_plan import Plan, scalars
from faultline.history.modeling.killed_clients import undoing_calls
from faultline.history.modeling.model_runner import (
    ANY_ORDER,
    Model,
    ModelClass,
    ModelError,
    State,
    with_json_keys,
)
from faultline.history.modeling.order_search import OrderSearch
from faultline.history.operation import CALL, FAIL, OK, UNKNOWN, Operation, by_begin, grouped
from faultline.history.value_rules import value_cannot_be_compared

#: A search makes way for the next key's after this many moves in a row without progress.
PATIENCE = 1000
#: The memory budget for all searches together, in bytes, unless that is over half of what is free.
MEMORY = 2_000_000_000
#: How often the order that decides a verdict is replayed, to expose a model that is random.
REPLAYS = 20
#: The replays stop early once they have made this many calls.
REPLAYED_CALLS = 5000
#: A witness has at most this many calls of each sort: agreed, concurrent and related.
WITNESS_CALLS = 3
#: The thresholds of the garbage collector during a search.
GC_THRESHOLDS = (10_000, 100, 1_000_000)


@dataclass(eq=False)
class ModelKey(Key):
    """The calls on one instance of the model. `model_keys` sets its ``findings``."""

    kinds = (CALL,)

    model: Model
    findings: list[Finding] = field(default_factory=list)

    def check(self) -> list[Finding]:
        return self.findings

    def new_search(self) -> OrderSearch:
        calls = [call for call in self.operations if call.result != FAIL]
        return OrderSearch(self.model, Plan(self.model, calls, self.deadline), self.deadline)

    @cached_property
    def updates(self) -> list[Operation]:
        return [call for call in self.operations if call.result != FAIL and self._updates(call)]

    @property
    def needs_an_observed_update(self) -> bool:
        return any(map(self._updates, self.operations))

    def has_observed_update(self) -> bool:
        """Return True if a call returned a result that depends on what the calls have done.

        That is the case if a new instance rejects it or returns something else, either at once or
        when the call is repeated, as it does for a lock that is acquired twice.
        """
        for call in self.operations:
            if call.result != OK or not call.has_value:
                continue
            try:
                first = self.model.step(self.model.initial_state, call)
                second = self.model.step(first.state, call)
            except ModelError:  # the call only makes sense after others
                return True
            is_explained = first.result in self.model.matching_results(call)
            if first.result != second.result or not is_explained:
                return True
        return self._checked_results_constrain_each_other()

    def _checked_results_constrain_each_other(self) -> bool:
        """Run the checked calls backwards, and return True if one result bears on another.

        The model then either rejects a result, as for revisions that must not decrease, or already
        knows a result that is news to a new instance, as for clients that must agree.
        """
        initial = state = self.model.initial_state
        for call in reversed(self.operations):
            if call.result != OK or call.method not in self.model.checking_methods:
                continue
            try:
                step = self.model.step(state, call)
            except ModelError:
                return True
            if step.result not in self.model.matching_results(call):
                return True
            if self._is_news(initial, call) and not self._is_news(state, call):
                return True
            state = step.state
        return False

    def _is_news(self, state: State, call: Operation) -> bool:
        """Return True if a call would have had another effect if it had gone unanswered."""
        try:
            unanswered = self.model.step(state, replace(call, result=UNKNOWN))
        except ModelError:
            return True
        return self.model.step(state, call).state != unanswered.state

    def _updates(self, call: Operation) -> bool:
        """Return True if a call changes a new instance of the model."""
        try:
            return self.model.step(self.model.initial_state, call).state != self.model.initial_state
        except ModelError:
            return True


_Search = Callable[[Sequence[Operation]], list[ModelKey]]


def model_keys(
    model_class: ModelClass,
    calls: Sequence[Operation],
    circumstances: Circumstances,
    deadline: float,
) -> list[ModelKey]:
    """Group calls by key, and search each key for an order. Raises ModelError for a bad model."""
    model = Model(model_class)
    calls = sorted(calls, key=by_begin)
    for method in dict.fromkeys(call.method for call in calls):
        model.require_method(method, named_by="the history")
    for call in calls:
        model.require_usable_arguments(call)
        model.require_usable_result(call)

    search = partial(_searched_keys, model, circumstances=circumstances, deadline=deadline)
    if not model.checking_methods:
        return _keys_in_any_reading(model, with_text_arguments(calls), search)

    # Other types would change what an assertion means, as `>=` does from sets to lists.
    keys = search(calls)
    violated = _violated(keys)
    if violated and _keys_if_explained(readings.decoded(calls), search):
        reason = model_messages.model_expects_text(model.name, violated.findings[0].reason)
        violated.findings = [Finding.unknown(reason)]
    return keys


def _keys_in_any_reading(
    model: Model, calls: Sequence[Operation], search: _Search
) -> list[ModelKey]:
    """Search the keys, and try the other readings of the arguments before blaming the system."""
    try:
        keys = search(calls)
    except ModelError:
        # A model that rejects the clients' types, but works with JSON's, was written for those.
        if keys := _keys_if_explained(readings.untyped(calls) or readings.numbered(calls), search):
            return keys
        raise

    violated = _violated(keys)
    if violated is None:
        return keys
    if numbered_keys := _keys_if_explained(readings.numbered(calls), search):
        return numbered_keys
    if untyped_keys := _keys_if_explained(readings.untyped(calls), search):
        if readings.mixes_types(calls):
            return untyped_keys
        # The model may expect lists, or the system may be wrong to tell them from tuples.
        reason = model_messages.model_expects_other_types(model.name, violated.findings[0].reason)
        violated.findings = [Finding.unknown(reason)]
    return keys


def _keys_if_explained(calls: Sequence[Operation], search: _Search) -> list[ModelKey]:
    """Return the keys if the model explains all of them in this reading, or else []."""
    with suppress(ModelError):
        keys = search(calls)
        if not any(key.findings for key in keys):
            return keys
    return []


def _violated(keys: Iterable[ModelKey]) -> ModelKey | None:
    return next((key for key in keys if key.findings and key.findings[0].is_violation), None)


def _searched_keys(
    model: Model, calls: Sequence[Operation], circumstances: Circumstances, deadline: float
) -> list[ModelKey]:
    undoing = undoing_calls(calls, model.undo_if_killed, circumstances)
    keys = {
        name: ModelKey(name, key_calls, circumstances, deadline, model)
        for name, key_calls in grouped([*calls, *undoing], attrgetter("of")).items()
    }

    _mark_spare_keys(keys, calls)
    with _without_full_garbage_collections():
        _search_keys([key for key in keys.values() if not any(value_cannot_be_compared(key))])
    return list(keys.values())


def _mark_spare_keys(keys: Mapping[str, ModelKey], calls: Sequence[Operation]) -> None:
    """Mark the keys that one client used only briefly, starting just after an unanswered call."""
    for client_calls in grouped(calls, attrgetter("process")).values():
        for previous, call in pairwise(client_calls):
            key = keys[call.of]
            if previous.result == UNKNOWN and call is key.operations[0]:
                is_private = all(other.process == call.process for other in key.operations)
                key.is_spare = is_private and len(key.operations) <= RARE_USES


@contextmanager
def _without_full_garbage_collections() -> Iterator[None]:
    """Only collect young objects. A search keeps so many that scanning them doubles its time."""
    thresholds = gc.get_threshold()
    gc.set_threshold(*GC_THRESHOLDS)
    try:
        yield
    finally:
        if thresholds != GC_THRESHOLDS:  # or another thread has set them, and will restore them
            gc.set_threshold(*thresholds)


def _search_keys(keys: Sequence[ModelKey]) -> None:
    """Search the keys until one has a violation.

    One violation is enough, and it can be far easier to prove on one key than on another. A search
    that gets stuck therefore waits until every key has been tried. After that, the search with the
    fewest guesses left goes on.
    """
    memory = min(MEMORY, psutil.virtual_memory().available // 2)
    unstarted = deque(keys)
    stuck: list[tuple[ModelKey, OrderSearch]] = []
    while unstarted or stuck:
        key, search = (unstarted.popleft(), None) if unstarted else stuck.pop()
        try:
            search = search or key.new_search()
            outcome = search.run(PATIENCE, memory // (len(stuck) + 1))
        except (TimeoutError, MemoryError) as error:
            key.findings = [_unfinished(key, search, error)]
            continue

        if outcome is Outcome.STUCK:
            insort(stuck, (key, search), key=lambda entry: -entry[1].backlog)
            continue

        search.close()
        decides_the_verdict = outcome is Outcome.NO_ORDER or not (unstarted or stuck)
        _require_repeatable(key.model, search, times=REPLAYS if decides_the_verdict else 1)
        if outcome is Outcome.NO_ORDER:
            key.findings = list(calls_are_not_linearizable(key, search))
            if key.findings[0].is_violation:
                return


def model_is_unusable(error: ModelError) -> Iterator[Finding]:
    """Report a mistake in the model, or in how the clients recorded its calls."""
    yield Finding.mistake(model_messages.model_is_unusable(error))


def calls_are_not_linearizable(key: ModelKey, search: OrderSearch) -> Iterator[Finding]:
    """Explain the first call that no order gets past, given a search that has tried them all."""
    point = search.furthest
    call = search.stuck_call
    if call.method in key.model.checking_methods:
        state = search.likeliest_stuck_state()
        rejection = key.model.rejection(state, call)
        disputed = _named_in(rejection, search.plan.senders) or set(scalars(call.value))
        reason = model_messages.result_was_rejected(call, rejection, key.model.describe(state))
    else:
        expected = key.model.result(point.state, call)
        if expected is None and _returns_nothing(key, point.state, call):
            raise ModelError(model_messages.value_should_be_unset(key.model.name, call))
        if number := _number_read_as_text(key, call.value, expected):
            yield Finding.unknown(model_messages.number_was_read_as_text(call, number))
            return

        described = key.model.describe(point.state)
        disputed = set(scalars(call.value)) ^ set(scalars(expected))
        is_set = search.stuck_result.startswith(ANY_ORDER)
        reason = model_messages.not_linearizable(call, expected, described, is_set=is_set)
    yield Finding.violation("not-linearizable", reason, _witness(search, disputed))


MODEL_RULES = (model_is_unusable, calls_are_not_linearizable)


def _unfinished(key: ModelKey, search: OrderSearch | None, error: Exception) -> Finding:
    if search is None:
        return Finding.unknown(model_messages.SOME_KEYS_WERE_NOT_CHECKED)
    search.close()
    _require_repeatable(key.model, search, times=1)
    return Finding.unknown(model_messages.search_gave_up(key.name, search, error))


def _require_repeatable(model: Model, search: OrderSearch, times: int) -> None:
    """Replay the furthest order from the start, and the call that it is stuck at, if any."""
    steps = [(entry.call.operation, entry.result) for entry in search.furthest.entries()]
    if not search.has_found_order:
        steps.append((search.stuck_call, search.stuck_result))

    for _ in range(min(times, 1 + REPLAYED_CALLS // (len(steps) + 1))):
        model.require_repeatable(steps)


def _returns_nothing(key: ModelKey, state: State, call: Operation) -> bool:
    """Return True if a method only seems to update the model, but no client saw it return None."""
    same_method = [other for other in key.operations if other.method == call.method]
    if any(other.result == OK and other.value is None for other in same_method):
        return False
    new_state = key.model.step(state, call).state
    return new_state != state and key.model.result(new_state, call) is None


def _number_read_as_text(key: ModelKey, seen: object, expected: object) -> str:
    """Return a string in a result that the clients and the model only know as a number, or ""."""
    arguments = [call.arguments for call in key.operations]
    known = set(scalars([restored(expected), with_json_keys(expected), arguments]))
    numbers_as_text = {str(value) for value in known if not isinstance(value, str)} - known
    return next((str(value) for value in scalars(restored(seen)) if value in numbers_as_text), "")


def _named_in(text: str, values: Iterable[object]) -> set[object]:
    """Return the values that appear in a text, other than as part of a longer word or number."""
    candidates = [value for value in values if str(value) in text]
    return {value for value in candidates if re.search(rf"\b{re.escape(str(value))}\b", text)}


def _witness(search: OrderSearch, values: set[object]) -> list[Operation]:
    """Return the call that has no explanation, and a few others that help to understand why."""
    point = search.furthest
    returning, running, _ = search.plan.returns[point.position]
    entries = point.entries()
    last_updates = [entry.call for entry in entries if entry.changed_state][-WITNESS_CALLS:]
    concurrent = [call for call in running if call is not returning][:WITNESS_CALLS]

    # Show where the values in question came from, and any call that has returned one before.
    senders = search.plan.senders
    disputed = [value for value in values if value in senders]
    related = [senders[value] for value in sorted(disputed, key=str)]
    for entry in reversed(entries):
        if not set(disputed).isdisjoint(scalars(entry.call.operation.value)):
            related.insert(0, entry.call)
            break

    calls = dict.fromkeys([returning, *related[:WITNESS_CALLS], *last_updates, *concurrent])
    return [call.operation for call in calls]
