"""Context manager support for faults, so that a `with` block heals its fault on exit."""

import time
from collections.abc import Callable, Mapping
from functools import wraps
from types import TracebackType
from typing import TYPE_CHECKING, Any, Concatenate, Literal, ParamSpec, Self

from faultline.tasks.command import Error

if TYPE_CHECKING:
    from faultline.faults.answers import Lasting

P = ParamSpec("P")
#: Every key that a `Fault` can contain (see faults/answers.py).
Key = Literal[
    "faults", "dry_run", "seed", "errors", "measured", "killed", "shortened", "healed",
    "id", "seconds", "cuts", "links", "firewall", "reachability", "round_trip_ms",
]  # fmt: skip
#: Process faults held by open `with` blocks, as {ID: (inventory, kind, host, target)}.
_held: dict[str, tuple[object, ...]] = {}


class Fault(dict[Key, Any]):
    """The result of injecting a fault.

    This is a dictionary with the same keys as the command's `--json` output. Use it as a context
    manager to heal the fault at the end of a block, or call `end` to heal it explicitly.
    """

    def __init__(self, cluster: Any, answer: Mapping[Any, object], began: float) -> None:
        super().__init__(answer)
        self._cluster, self._began = cluster, began
        faults = [] if self.get("dry_run") else self.get("faults", [])
        self._parts: list[Lasting] = faults

    def __enter__(self) -> Self:
        """Keep the fault active until the `with` block exits.

        Kills and power cuts need a duration (`for_`), because the processes would otherwise restart
        immediately. Raises `Error` if the duration is missing, unless only Redis was killed.
        """
        if not self._parts and any(hit["target"] != "redis" for hit in self.get("killed", ())):
            raise Error(
                "Killed processes restart immediately. Pass for_=SECONDS to keep them down during"
                " the block."
            )
        for part in self._parts:
            if part["target"] != part["id"]:  # link and host faults can overlap safely
                _held[part["id"]] = _place(self._cluster, part)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None
    ) -> None:
        """Heal the fault. Raises Error if that fails, or if the fault expired during the block."""
        lasted = time.monotonic() - self._began
        limits = [fault["seconds_left"] for fault in self.end()]
        if error is None and limits and lasted > min(limits):
            raise Error(
                f"The fault expired after {min(limits):g} s, before the block finished."
                " Pass a longer duration as for_=SECONDS."
            )

    def end(self) -> list["Lasting"]:
        """Heal the fault on all of its targets.

        Return a list of dictionaries describing any targets where the fault had already expired or
        been healed. Raises `Error` if a host is unreachable or fails to heal the fault.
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
    """Make a command return a `Fault` to Python callers.

    If injection fails on any target, the fault is rolled back on the other targets. The command
    raises `Error` rather than replace a fault that a `with` block is still using.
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
                options["seed"] = plan["seed"]  # pick the same targets as the dry run
        began = time.monotonic()
        try:
            return Fault(self, method(self, *values, **options), began)
        except Error as error:
            Fault(self, error.answer, began).end()
            raise

    return run
