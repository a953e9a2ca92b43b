"""Decide which kinds of faults a chaos run can draw."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace

from faultline.cluster.faults.kind import ANY, HOST, LINKS, Kind
from faultline.cluster.faults.kinds import custom
from faultline.cluster.faults.kinds.corrupt import CORRUPT
from faultline.cluster.faults.kinds.crash import CRASH_WORKER
from faultline.cluster.faults.kinds.disk_faults import FILL_DISK, POWER_CUT
from faultline.cluster.faults.kinds.kill import KILL, KILL_DRIVER, KILL_REDIS, KILL_WORKER
from faultline.cluster.faults.kinds.partition import PARTITION
from faultline.cluster.faults.kinds.pause import PAUSE, PAUSE_WORKER
from faultline.cluster.faults.kinds.slow import SLOW, SLOW_WORKER
from faultline.cluster.faults.kinds.stop import STOP, STOP_REDIS
from faultline.cluster.faults.network import stalls
from faultline.cluster.faults.registry import KINDS
from faultline_common.reporting.exit_codes import UsageError
from provision.agent.traits import Trait
from provision.inventory.schema import Inventory
from provision.inventory.units import one_of

#: The kinds that are drawn if `faults` is not given. If several are equally harsh, swarm.py
#: prefers the first.
DEFAULT_KINDS = (
    KILL_REDIS, KILL_WORKER, KILL_DRIVER, PAUSE_WORKER, SLOW_WORKER, CRASH_WORKER, STOP_REDIS,
    PARTITION, KILL, PAUSE, SLOW, STOP, FILL_DISK, POWER_CUT,
)  # fmt: skip
#: The options with which a partition only slows traffic down.
SLOWING_OPTIONS = frozenset(("--delay", "--loss", "--rate"))

#: Kinds of faults, grouped by their name in `faults`.
Choices = dict[str, list[Kind]]


def _link_fault(name: str, effects: tuple[str, ...], *more_traits: Trait) -> Kind:
    """Return a partition that is called ``name`` in `faults`, and has one of ``effects``."""

    def refusal(inventory: Inventory) -> str:
        return stalls.refusal(inventory, packet_options=True) or PARTITION.refusal(inventory)

    return replace(
        PARTITION,
        traits=(*PARTITION.traits, *more_traits),
        drawn_as=name,
        effects=effects,
        refusal=refusal,
    )


_DELAYS = ("--delay 50ms --jitter 40ms", "--delay 200ms", "--delay 600ms")
DELAY = _link_fault("delay", _DELAYS, Trait.SLOWS)
LOSS = _link_fault("loss", ("--loss 10", "--loss 30", "--loss 60"), Trait.SLOWS)
RESET = _link_fault("reset", ("--reset",))
#: The partitions that have their own names in `faults`.
LINK_FAULTS = (DELAY, LOSS, RESET)
#: In `fab chaos`, which does not draw the LINK_FAULTS by default, a partition may only slow a link.
WEAK_LINK = _link_fault(PARTITION.drawn_as, ("--loss 30", "--rate 1mbit"), Trait.SLOWS)


def _damage_fault(name: str, *options: str) -> list[Kind]:
    """Return a way to damage files, for the user's programs and for those of the word count.

    It has a name of its own in `faults`, and always passes ``options``.
    """
    command = " ".join([CORRUPT.command, *options])
    kind = replace(CORRUPT, drawn_as=name, typed_as=command)
    for_word_count = [
        replace(kind, program=program, typed_as=f"{command} --process {program}")
        for program in ("redis", "driver")
    ]
    return [kind, *for_word_count]


#: Stand in for CORRUPT, which on its own would only flip bits in the user's programs.
DAMAGE_FAULTS = (*_damage_fault("corrupt"), *_damage_fault("truncate", "--truncate"))


def choices(inventory: Inventory, names: Sequence[str] = ()) -> Choices:
    """Return the kinds with the given names, or else the default kinds that the cluster supports.

    Raises UsageError if a name is unknown, or if the cluster does not support its fault.
    """
    if not names:
        return supported(inventory, DEFAULT_KINDS)

    listed_kinds = [*DEFAULT_KINDS, *LINK_FAULTS, *DAMAGE_FAULTS]
    listed_names = {kind.drawn_as for kind in listed_kinds}
    other_kinds = [kind for kind in KINDS.values() if kind.drawn_as not in listed_names]
    built_in_kinds = [*listed_kinds, *other_kinds]
    # If one of the user's faults has the name of a built-in one, the user's wins.
    custom_kinds = {fault.name: [custom.kind_of(fault)] for fault in inventory.faults}
    available = supported(inventory, built_in_kinds) | custom_kinds

    refused = {kind.drawn_as: why for kind, why in refusals(inventory, built_in_kinds).items()}
    for name in names:
        if name in refused and name not in custom_kinds:
            raise UsageError(f"Cannot use --faults {name}. {refused[name]}")
        one_of(*available).option("--faults", name)
    return {name: available[name] for name in names}


def supported(inventory: Inventory, kinds: Iterable[Kind]) -> Choices:
    """Return the kinds that can be drawn on a cluster."""
    by_name: Choices = {}
    for kind in kinds:
        if kind.drawn_as and _has_target(inventory, kind) and not kind.refusal(inventory):
            by_name.setdefault(kind.drawn_as, []).append(kind)
    return by_name


def _has_target(inventory: Inventory, kind: Kind) -> bool:
    """Return True if the cluster has something that a kind of fault can hit."""
    if kind.program in (LINKS, HOST):
        return True
    if kind.program == ANY:
        return bool(inventory.programs)
    # Any other kind targets a worker, the driver or Redis, which only the word count has.
    return inventory.cluster.counting


def refusals(inventory: Inventory, kinds: Iterable[Kind]) -> dict[Kind, str]:
    """Return the reason why a cluster does not support each kind, for those that it does not."""
    return {kind: reason for kind in kinds if kind.drawn_as and (reason := kind.refusal(inventory))}


def kinds_for_clients(inventory: Inventory, names: Sequence[str] = ()) -> list[Kind]:
    """Return the named faults, or else the default ones, for a search of the user's programs.

    Raises UsageError if a name is unknown, or if its fault cannot affect those programs.
    """
    if names:
        by_name = choices(inventory, names)
    else:
        by_name = supported(inventory, [*DEFAULT_KINDS, *LINK_FAULTS])

    kinds = []
    for name, kinds_with_name in by_name.items():
        usable = [kind for kind in kinds_with_name if kind.program in (ANY, LINKS, HOST)]
        if names and not usable:
            raise UsageError(
                f"faults cannot include {name}, which only affects the word count. Use a fault for"
                " your programs, such as kill or pause."
            )
        kinds += usable
    return kinds


def kinds_for_workload(inventory: Inventory, names: Sequence[str], *, is_idle: bool) -> list[Kind]:
    """Return the named faults, or else the default ones, for `fab chaos`.

    ``is_idle`` says that no jobs will run. Raises UsageError if a named fault cannot take effect.
    """
    by_name = choices(inventory, names)
    if not by_name:
        raise UsageError("This cluster does not support any of the faults that chaos can inject.")

    kinds = [kind for kinds_with_name in by_name.values() for kind in kinds_with_name]
    # An armed fault, such as a crash point, needs a job to trigger it.
    unusable = [kind for kind in kinds if is_idle and kind.firings]
    if unusable and names:
        raise UsageError(f"--faults {unusable[0].drawn_as} would never fire with --workload none.")
    kinds = [kind for kind in kinds if kind not in unusable]

    if PARTITION in kinds and not WEAK_LINK.refusal(inventory):
        kinds.append(WEAK_LINK)
    return kinds
