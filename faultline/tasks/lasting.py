"""Faults that last: in Python, `with` ends them with the block."""

import time
from collections.abc import Callable
from functools import wraps
from types import TracebackType
from typing import Any, Concatenate, ParamSpec, Self

from faultline.tasks.command import Error

P = ParamSpec("P")


class Fault(dict[str, Any]):
    """The answer of a command that began a fault. `with` ends the fault with the block."""

    def __init__(self, cluster: Any, answer: dict[str, Any], began: float) -> None:
        super().__init__(answer)
        self._cluster, self._began = cluster, began

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None
    ) -> None:
        """Raises Error if the fault's deadline came before the end of the block."""
        lasted = time.monotonic() - self._began
        limits = [fault["seconds_left"] for fault in self.end()]
        if error is None and limits and lasted > min(limits):
            raise Error(
                f"the fault ended by itself after {min(limits):g} s, before the block did: give it"
                " more time by for_"
            )

    def end(self) -> list[dict[str, Any]]:
        """End the fault, and return the parts that had ended before.

        Raises Error if a host does not answer.
        """
        faults: list[dict[str, Any]] = self.get("faults", [])
        if not faults:
            return []
        ids = ",".join(sorted({fault["id"] for fault in faults}))
        healed = self._cluster.run("heal", "--only", ids, codes=(0, 1))["healed"]
        ended = {(fault["id"], fault["host"]) for fault in healed}
        return [fault for fault in faults if (fault["id"], fault["host"]) not in ended]


def lasting(
    method: Callable[Concatenate[Any, P], dict[str, Any]],
) -> Callable[Concatenate[Any, P], Fault]:
    """Make a command return a `Fault`, which in Python begins on all its targets or on none."""

    @wraps(method)
    def run(self: Any, /, *values: P.args, **options: P.kwargs) -> Fault:
        began = time.monotonic()
        try:
            return Fault(self, method(self, *values, **options), began)
        except Error as error:
            Fault(self, error.answer, began).end()
            raise

    return run
