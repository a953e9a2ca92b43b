"""Context manager support for faults, so that a `with` block heals its fault on exit."""

import time
from collections.abc import Callable, Mapping
from functools import wraps
from typing import TYPE_CHECKING, Any, Concatenate, Literal, ParamSpec, Self

from faultline.cluster.commands.command import Error, command, own_process
from faultline_common.reporting.result import Result

if TYPE_CHECKING:
    from faultline.cluster.faults.fault_results import Answer, Lasting

P = ParamSpec("P")
#: Every key that an `InjectedFault` can contain (see faults/answers.py).
Key = Literal[
    "faults", "dry_run", "seed", "errors", "measured", "killed", "shortened", "healed", "vanished",
    "id", "seconds", "cuts", "links", "firewall", "left_open", "reachability", "round_trip_ms",
]  # fmt: skip
#: The faults that are held by open `with` blocks, by `id()`.
_held: dict[int, "InjectedFault"] = {}


class InjectedFault(dict[Key, Any]):
    """The result of injecting a fault.

    This is a dictionary with the same keys as the command's `--json` output. Use it as a context
    manager to heal the fault at the end of a block, or call `end` to heal it explicitly.
    """

    def __init__(self, cluster: Any, answer: Mapping[Any, object], began: float) -> None:
        super().__init__(answer)
        self._cluster, self._began = cluster, began
        faults = [] if self.get("dry_run") else self.get("faults", [])
        self._parts: list[Lasting] = faults
        self._vanished: dict[tuple[str, str], str] = {}  # the reasons, by fault ID and host
        self._released: list[Lasting] = []  # the parts that the caller's own commands have ended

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
        _held[id(self)] = self
        return self

    def __exit__(self, kind: object, error: BaseException | None, _: object) -> None:
        """Heal the fault.

        Raises Error if that fails, or if the fault expired, disappeared or was ended by someone
        else during the block. The test did not run under the conditions that it asked for, so it
        must not pass.
        """
        __tracebackhide__ = True
        lasted = time.monotonic() - self._began
        early = [part for part in self.end() if part not in self._released]
        if error is not None or not early:
            return
        for part in early:
            if reason := self._vanished.get((part["id"], part["host"])):
                raise Error(
                    f"The fault {part['id']} on {part['host']} ended before the block finished,"
                    f" because {reason}. Make sure that nothing else is changing this host."
                )
        if lasted > (limit := min(part["seconds_left"] for part in early)):
            raise Error(
                f"The fault expired after {limit:g} s, before the block finished."
                " Pass a longer duration as for_=SECONDS."
            )
        raise Error(
            f"The fault {early[0]['id']} on {early[0]['host']} ended before the block finished."
            " Someone else healed it or restarted its target. Make sure that nothing else is using"
            " this cluster."
        )

    def end(self) -> list["Lasting"]:
        """Heal the fault on all of its targets.

        Return a list of dictionaries describing any targets where the fault had already expired or
        been healed. Raises `Error` if a host is unreachable or fails to heal the fault.
        """
        _held.pop(id(self), None)
        if not self._parts:
            return []
        try:
            answer = self._cluster.heal(only={part["id"] for part in self._parts})
        except Error as error:
            answer = error.answer
            # Links may be down for other reasons, such as the partition of an outer block.
            if error.exit_code != 1 or "not_healed" in answer or "healed" not in answer:
                raise
        self._vanished = {(f["id"], f["host"]): f["reason"] for f in answer.get("vanished", ())}
        ended = {(fault["id"], fault["host"]) for fault in answer["healed"]}
        self._released += [part for part in self._parts if (part["id"], part["host"]) in ended]
        return [part for part in self._parts if (part["id"], part["host"]) not in ended]


def note_command(cluster: object, name: str, answer: Mapping[str, Any]) -> None:
    """Record which held faults a command has ended, so that their blocks do not raise an error."""
    for fault in [*_held.values()]:
        if fault._cluster is cluster and not answer.get("dry_run"):
            fault._released += [part for part in fault._parts if _ends(name, answer, part)]


def _ends(name: str, answer: Mapping[str, Any], part: "Lasting") -> bool:
    """Return True if a command with the given result may have ended a fault on one target."""
    if name in ("restart", "provision"):
        return part["fault"].startswith(("pause", "stop", "kill", "power-cut"))
    healed = [one if isinstance(one, str) else one["id"] for one in answer.get("healed", ())]
    if part["id"] in healed or name == "destroy":
        return True
    if not name.startswith(("kill", "stop", "wipe", "power-cut")):
        return False
    hits = (hit for key in ("killed", "wiped", "faults") for hit in answer.get(key, ()))
    is_hit = any((hit["host"], hit["target"]) == (part["host"], part["target"]) for hit in hits)
    return is_hit and part["fault"].startswith("pause")  # a pause ends when its process dies


def _place(cluster: Any, part: "Lasting") -> tuple[object, ...]:
    return cluster._path, part["fault"], part["host"], part["target"]


def lasting_command(
    body: Callable[Concatenate[Any, P], Result["Answer"]],
) -> Callable[Concatenate[Any, P], InjectedFault]:
    """Declare a command that runs in its own process and gives Python callers an `InjectedFault`.

    If injection fails on any target, the fault is rolled back on the other targets. The command
    raises `Error` rather than replace a fault that a `with` block is still using.
    """
    method = own_process(command(body))

    @wraps(method)
    def run(self: Any, /, *values: P.args, **options: P.kwargs) -> InjectedFault:
        held = [
            _place(fault._cluster, part)
            for fault in [*_held.values()]
            for part in fault._parts
            if part["target"] != part["id"]  # link and host faults can overlap safely
        ]
        if held and not options.get("dry_run"):
            plan: Any = method(self, *values, **options | {"dry_run": True})  # type: ignore[arg-type]
            for part in plan.get("faults", ()):
                if _place(self, part) in held:
                    raise Error(
                        f"{part['host']} {part['target']} already has a {part['fault']} fault from"
                        " an outer block. Call end() on that fault before replacing it."
                    )
            if "seed" in plan:
                options["seed"] = plan["seed"]  # pick the same targets as the dry run
        began = time.monotonic()
        try:
            return InjectedFault(self, method(self, *values, **options), began)
        except Error as error:
            InjectedFault(self, error.answer, began).end()
            raise

    return run
