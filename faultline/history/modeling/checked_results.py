"""Let a method of a model accept or reject the result that a client saw, instead of predicting it.

The search treats such a method as one that returns ACCEPTED or REJECTED, and that has the client's
result as one more argument.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NoReturn

from faultline.history.arguments import restored
from faultline.history.operation import OK, Operation
from faultline.history.typed_values import restore

ACCEPTED = "accepted"
REJECTED = "rejected"
_MARK = "__faultline_checks_result__"


def checks_result[F: Callable[..., None]](method: F) -> F:
    """Mark a method of a model that checks a call's result with `assert`, instead of returning it.

    The method gets the call's `value` as the keyword argument ``result``. If the call got no
    response, ``result`` is `UNANSWERED`, and the method must apply the call's effect without it.
    """
    setattr(method, _MARK, True)
    return method


class Unanswered:
    """The result that nobody saw. Comparing it raises an error, as either answer could be wrong."""

    __hash__ = None  # type: ignore[assignment]

    def __eq__(self, other: object) -> NoReturn:
        raise TypeError("UNANSWERED can only be compared with `is`")

    def __bool__(self) -> NoReturn:
        raise TypeError("UNANSWERED is neither true nor false")

    def __repr__(self) -> str:
        return "UNANSWERED"

    def __reduce__(self) -> str:
        return "UNANSWERED"  # so that `is` still works in a copy of the model


UNANSWERED: Any = Unanswered()


def checking_methods(model_type: type) -> set[str]:
    """Return the names of the methods that are marked with `checks_result`."""
    members = {name: getattr(model_type, name, None) for name in dir(model_type)}
    return {name for name, member in members.items() if getattr(member, _MARK, None) is True}


def result_of(call: Operation) -> object:
    """Return a new copy of what a client saw, or UNANSWERED. Raises CannotRestore on failure."""
    if call.result != OK:
        return UNANSWERED
    return restore(call.typed_value) if call.typed_value else restored(call.value)
