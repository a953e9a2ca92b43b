"""Faults that last: in Python, `with` ends them with the block."""

import time
from collections.abc import Callable, Mapping
from functools import wraps
from types import TracebackType
from typing import TYPE_CHECKING, Any, Concatenate, Literal, ParamSpec, Self

from faultline.tasks.command import Error

if TYPE_CHECKING:
    from faultline.faults.answers import Lasting

P = ParamSpec("P")
#: The keys of all answers that a `Fault` can be (faults/answers.py).
Key = Literal[
    "faults", "dry_run", "seed", "errors", "measured", "killed", "shortened", "healed",
    "id", "seconds", "cuts", "links", "firewall", "reachability", "round_trip_ms",
]  # fmt: skip
#: The faults on processes that open blocks hold, by ID: their inventory, kind, host and target.
_held: dict[str, tuple[object, ...]] = {}


class Fault(dict[Key, Any]):
    """The answer of a command that began a fault. `with` ends the fault with the block."""

    def __init__(self, cluster: Any, answer: Mapping[Any, object], began: float) -> None:
        super().__init__(answer)
        self._cluster, self._began = cluster, began
        faults = [] if self.get("dry_run") else self.get("faults", [])
        self._parts: list[Lasting] = faults

    def __enter__(self) -> Self:
        """Raises Error for a kill or power cut that does not last; `kill_redis` allows that."""
        if not self._parts and any(hit["target"] != "redis" for hit in self.get("killed", ())):
            raise Error(
                "Killed processes restart immediately. Pass for_=SECONDS to keep them down during"
                " the block."
            )
        for part in self._parts:
            if part["target"] != part["id"]:  # faults of links and hosts add up
                _held[part["id"]] = _place(self._cluster, part)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None
    ) -> None:
        """Raises Error if the fault cannot be ended, or its deadline came before."""
        lasted = time.monotonic() - self._began
        limits = [fault["seconds_left"] for fault in self.end()]
        if error is None and limits and lasted > min(limits):
            raise Error(
                f"The fault expired after {min(limits):g} s, before the block finished."
                " Pass a longer duration as for_=SECONDS."
            )

    def end(self) -> list["Lasting"]:
        """End the fault, and return the parts that had ended before.

        Raises Error if a host cannot end it, or does not answer.
        """
        if not self._parts:
            return []
        for part in self._parts:
            _held.pop(part["id"], None)
        try:
            answer = self._cluster.heal(only={part["id"] for part in self._parts})
        except Error as error:
            answer = error.answer
            # Links may be down for other reasons, such as the partition of an outer block.
            if error.exit_code != 1 or "not_healed" in answer or "healed" not in answer:
                raise
        ended = {(fault["id"], fault["host"]) for fault in answer["healed"]}
        return [part for part in self._parts if (part["id"], part["host"]) not in ended]


def _place(cluster: Any, part: "Lasting") -> tuple[object, ...]:
    return cluster._path, part["fault"], part["host"], part["target"]


def lasting(
    method: Callable[Concatenate[Any, P], Mapping[str, object]],
) -> Callable[Concatenate[Any, P], Fault]:
    """Make a command return a `Fault`, which in Python begins on all its targets or on none.

    It is refused where it would replace the fault of an open block.
    """

    @wraps(method)
    def run(self: Any, /, *values: P.args, **options: P.kwargs) -> Fault:
        if _held and not options.get("dry_run"):
            plan: Any = method(self, *values, **options | {"dry_run": True})  # type: ignore[arg-type]
            for part in plan.get("faults", ()):
                if _place(self, part) in list(_held.values()):
                    raise Error(
                        f"{part['host']} {part['target']} already has a {part['fault']} fault from"
                        " an outer block. Call end() on that fault before replacing it."
                    )
            if "seed" in plan:
                options["seed"] = plan["seed"]  # the same random choice
        began = time.monotonic()
        try:
            return Fault(self, method(self, *values, **options), began)
        except Error as error:
            Fault(self, error.answer, began).end()
            raise

    return run
