"""Context manager support for faults, so that a `with` block heals its fault on exit.

A fault command may affect several targets. The fault on each of them is called a part.
"""

import time
from collections.abc import Callable, Iterable, Mapping
from functools import wraps
from itertools import product
from typing import TYPE_CHECKING, Any, Concatenate, Literal, NamedTuple, Self, cast

from faultline.cluster.commands.command import Commands, Error, ResultData
from faultline.cluster.commands.decorators import command
from faultline_common.reporting.exit_codes import FAILED
from faultline_common.reporting.result import Result
from provision.agent.traits import Trait

if TYPE_CHECKING:
    from faultline.cluster.faults.fault_results import Answer, Gone, Lasting

#: Every key that an `InjectedFault` can contain (see faults/fault_results.py).
Key = Literal[
    "faults",
    "dry_run",
    "seed",
    "errors",
    "measured",
    "clocks",
    "killed",
    "shortened",
    "affected",
    "healed",
    "vanished",
    "id",
    "seconds",
    "cuts",
    "links",
    "firewall",
    "left_open",
    "reachability",
    "round_trip_ms",
]
#: A fault with any of these traits ends when a host's programs are restarted.
ENDED_BY_RESTART = frozenset((Trait.FREEZES, Trait.KEEPS_DOWN, Trait.POWERS_OFF, Trait.STALLS_DISK))
#: A fault with any of these traits ends its target's process.
ENDS_PROCESS = frozenset((Trait.KILLS, Trait.RESTARTS))

#: The faults that are held by open `with` blocks, by `id()`. Any thread may change this.
_held_faults: dict[int, "InjectedFault"] = {}


class _PartId(NamedTuple):
    """Identifies a part in the results of different commands."""

    fault_id: str
    host: str

    @classmethod
    def of(cls, part: "Lasting | Gone") -> Self:
        return cls(part["id"], part["host"])


class InjectedFault(dict[Key, Any]):
    """The result of injecting a fault.

    This is a dictionary with the same keys as the command's `--json` output. Use it as a context
    manager to heal the fault at the end of a block, or call `end` to heal it explicitly.
    """

    def __init__(self, cluster: Any, answer: Mapping[Any, object], began: float) -> None:
        super().__init__(answer)
        self._cluster = cluster
        self._began = began
        self._parts: list[Lasting] = [] if self.get("dry_run") else self.get("faults", [])
        #: The parts that the caller's own commands have ended.
        self._ended_by_caller: list[Lasting] = []
        #: For each part that had disappeared by the time it was healed, the reason.
        self._vanish_reasons: dict[_PartId, str] = {}

    def __enter__(self) -> Self:
        """Keep the fault active until the `with` block exits.

        Kills and power cuts need a duration (`for_`), because the processes would otherwise restart
        immediately. Raises `Error` if the duration is missing, unless only Redis was killed.
        """
        has_duration = bool(self._parts)
        killed_more_than_redis = any(hit["target"] != "redis" for hit in self.get("killed", ()))
        if killed_more_than_redis and not has_duration:
            raise Error(
                "Killed processes restart immediately. Pass for_=SECONDS to keep them down during"
                " the block."
            )

        _held_faults[id(self)] = self
        return self

    def __exit__(self, kind: object, error: BaseException | None, _: object) -> None:
        """Heal the fault.

        Raises Error if that fails, or if the fault expired, disappeared or was ended by someone
        else during the block. The test did not run under the conditions that it asked for, so it
        must not pass.
        """
        __tracebackhide__ = True
        elapsed_seconds = time.monotonic() - self._began
        already_ended = self.end()

        ended_early = [part for part in already_ended if part not in self._ended_by_caller]
        if ended_early and error is None:
            raise Error(self._explain_early_end(ended_early, elapsed_seconds))

    def _explain_early_end(self, parts: list["Lasting"], elapsed_seconds: float) -> str:
        """Say why these parts of the fault did not last until the end of the block."""
        for part in parts:
            if reason := self._vanish_reasons.get(_PartId.of(part)):
                return (
                    f"The fault {part['id']} on {part['host']} ended before the block finished,"
                    f" because {reason}. Make sure that nothing else is changing this host."
                )

        shortest_duration = min(part["seconds_left"] for part in parts)
        if elapsed_seconds > shortest_duration:
            return (
                f"The fault expired after {shortest_duration:g} s, before the block finished."
                " Pass a longer duration as for_=SECONDS."
            )

        return (
            f"The fault {parts[0]['id']} on {parts[0]['host']} ended before the block finished."
            " Someone else healed it or restarted its target. Make sure that nothing else is using"
            " this cluster."
        )

    def end(self) -> list["Lasting"]:
        """Heal the fault on all of its targets.

        Return a list of dictionaries describing any targets where the fault had already expired or
        been healed. Raises `Error` if a host is unreachable or fails to heal the fault.
        """
        _held_faults.pop(id(self), None)
        if not self._parts:
            return []

        answer = self._heal()
        vanished = answer.get("vanished", ())
        self._vanish_reasons = {_PartId.of(part): part["reason"] for part in vanished}

        healed_ids = {_PartId.of(part) for part in answer["healed"]}
        already_ended = []
        for part in self._parts:
            if _PartId.of(part) in healed_ids:
                # `__exit__` calls this method again, and must not report this part as ended early.
                self._ended_by_caller.append(part)
            else:
                already_ended.append(part)
        return already_ended

    def _heal(self) -> ResultData:
        """Run `heal` for this fault alone, and return the command's data."""
        fault_ids = {part["id"] for part in self._parts}
        try:
            answer: ResultData = self._cluster.heal(only=fault_ids)
        except Error as error:
            # `heal` also fails if links are down for other reasons, such as the partition of an
            # outer block. That is not a problem, as long as this fault has been healed.
            healed_every_part = "healed" in error.answer and "not_healed" not in error.answer
            if error.exit_code == FAILED and healed_every_part:
                return error.answer
            raise
        return answer


def note_command(cluster: Commands, name: str, answer: ResultData) -> None:
    """Record which held faults a command has ended, so that their blocks do not raise an error."""
    if answer.get("dry_run"):
        return

    for fault in list(_held_faults.values()):
        if fault._cluster is cluster:
            ended_parts = [part for part in fault._parts if _may_have_ended(part, name, answer)]
            fault._ended_by_caller += ended_parts


def _may_have_ended(part: "Lasting", command_name: str, answer: ResultData) -> bool:
    """Return True if a command with the given result may have ended one part of a fault."""
    if command_name == "destroy":
        return True
    if command_name in ("restart", "provision"):
        return not ENDED_BY_RESTART.isdisjoint(part["traits"])
    if part["id"] in _healed_ids(answer):
        return True

    # A pause also ends when its process dies.
    return Trait.FREEZES in part["traits"] and _was_killed(part["host"], part["target"], answer)


def _healed_ids(answer: ResultData) -> list[str]:
    """Return the IDs of the faults that a command healed. Some commands list only the IDs."""
    return [fault if isinstance(fault, str) else fault["id"] for fault in answer.get("healed", ())]


def _was_killed(host: str, process: str, answer: ResultData) -> bool:
    """Return True if a command's result shows that it has ended this process."""
    victims = [*answer.get("killed", ()), *answer.get("wiped", ()), *answer.get("damaged", ())]
    if "dry_run" in answer:  # the command injects faults, whereas `status` only lists them
        faults = [*answer.get("faults", ()), *answer.get("affected", ())]
        victims += [fault for fault in faults if ENDS_PROCESS.intersection(fault["traits"])]
    return any(victim["host"] == host and victim["target"] == process for victim in victims)


def _held_parts(cluster: Commands) -> list["Lasting"]:
    """Return the parts that open `with` blocks hold on a cluster, and that can be replaced."""
    parts = []
    for fault in list(_held_faults.values()):
        if fault._cluster._path == cluster._path:
            parts += [part for part in fault._parts if _is_replaceable(part)]
    return parts


def _is_replaceable(part: "Lasting") -> bool:
    """Link and host faults can overlap safely, except that a host has only one clock."""
    return not _is_on_whole_host(part) or Trait.SKEWS_CLOCK in part["traits"]


def _is_on_whole_host(part: "Lasting") -> bool:
    return part["target"] == part["id"]


def _would_replace(new: "Lasting", held: "Lasting") -> bool:
    """Return True if injecting one part ends another, as a process has one fault of each kind."""
    from faultline.cluster.faults.targets import CLIENT
    from provision.agent.faults.skew_clock import covers

    has_same_origin = (Trait.CUSTOM in new["traits"]) == (Trait.CUSTOM in held["traits"])
    is_same_kind = new["fault"] == held["fault"] and has_same_origin
    if not is_same_kind or new["host"] != held["host"]:
        return False

    if _is_on_whole_host(new) and CLIENT.fullmatch(held["target"]):
        return False
    return covers(new["id"], new["target"], held["target"])


def _refuse_to_replace(held_parts: list["Lasting"], planned_parts: Iterable["Lasting"]) -> None:
    for new, held in product(planned_parts, held_parts):
        if _would_replace(new, held):
            subject = (
                held["host"] if _is_on_whole_host(held) else f"{held['host']} {held['target']}"
            )
            raise Error(
                f"{subject} already has a {held['fault']} fault from an outer block. Call end() on"
                " that fault before replacing it."
            )


def lasting_command[Group: Commands, **P](
    body: Callable[Concatenate[Group, P], Result["Answer"]],
) -> Callable[Concatenate[Group, P], InjectedFault]:
    """Declare a command that gives Python callers an `InjectedFault`.

    If injection fails on any target, the fault is rolled back on the other targets. The command
    raises `Error` rather than replace a fault that a `with` block is still using.
    """
    run_command = cast(Callable[..., ResultData], command(body))

    @wraps(run_command)
    def inject(self: Group, /, *args: P.args, **options: P.kwargs) -> InjectedFault:
        held_parts = _held_parts(self)
        if held_parts and not options.get("dry_run"):
            # Find out which targets the fault would hit, before injecting anything.
            plan = run_command(self, *args, **{**options, "dry_run": True})
            _refuse_to_replace(held_parts, plan.get("faults", ()))
            if "seed" in plan:
                options["seed"] = plan["seed"]  # pick the same targets as the dry run

        began = time.monotonic()
        try:
            answer = run_command(self, *args, **options)
        except Error as error:
            partial_fault = InjectedFault(self, error.answer, began)
            partial_fault.end()  # roll back the targets where the injection succeeded
            raise
        return InjectedFault(self, answer, began)

    return inject
