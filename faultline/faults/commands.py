"""The commands that break workers and drivers: arguments as typed in, an exit code out
(provision/exit_codes.py). 1: a target refused, or no effect was measured.

They print the targets, and the command that ends a lasting fault.
"""

from __future__ import annotations

from faultline.faults import crash_worker as crash
from faultline.faults import redis_server, signals, targets
from faultline.faults import slow_worker as cpu_limit
from faultline.faults.actions import begin, console_of, end, inject_once
from faultline.faults.console import Console, Outcome
from faultline.faults.registry import FaultCommands, fault_commands, kind_of
from faultline.faults.targets import Selection, Target
from provision.connect.hosts import Hosts, results_or_raise
from provision.exit_codes import UsageError
from provision.inventory import units
from provision.inventory.model import Inventory
from provision.inventory.units import Given, Typed
from provision.result import Listener

#: These modules declare their faults when they are imported.
KINDS = (cpu_limit, crash, redis_server, signals)


def slow(
    inventory: Inventory,
    kind: str,
    selection: Selection,
    *,
    cpu: Given,
    to: Given,
    seconds: Given,
    dry_run: bool,
    listener: Listener,
    unmeasured: bool = False,
) -> Outcome:
    selected, seed = targets.of_kind(inventory, kind, selection)
    kind = kind_of("slow", selected[0].program)
    if (cpu is None) == (to is None):
        raise UsageError(
            "say how much is left, by one of --cpu 50 (percent of one core) and --to 50% (of what "
            "the worker gets now)"
        )
    relative = None if to is None else units.percent(1, 99).option("--to", to)
    with Hosts(inventory) as hosts:
        affected = dict.fromkeys(target.host for target in selected)
        cores = results_or_raise(
            hosts.each(lambda h: int(hosts.connector(h).run("nproc").stdout), affected)
        )
        maximum = 100 * min(cores.values())
        console = console_of(listener, seed)
        if relative is None:
            percent = units.percent(1, maximum).option("--cpu", cpu)
            commands = [(target, fault_commands(kind, target, percent)) for target in selected]
        else:
            commands = _relative(hosts, console, selected, relative, maximum)
        measure_effect = None if unmeasured else cpu_limit.measure
        return begin(hosts, console, kind, commands, seconds, dry_run, measure_effect)


def _relative(
    hosts: Hosts, console: Console, selected: list[Target], percent: float, maximum: float
) -> list[tuple[Target, FaultCommands]]:
    """Measure each process' CPU time, and return limits of ``percent`` of it."""
    commands = []
    for target, current in targets.on_each(hosts, selected, cpu_limit.share):
        if isinstance(current, Exception):
            console.fail(target.label, current)
            continue
        limit = cpu_limit.part(current, percent, maximum)
        console.print(f"{target.label}: could use {current:.1f} % of one core now")
        commands.append((target, fault_commands("slow", target, limit)))
    return commands


def crash_worker(
    inventory: Inventory,
    selection: Selection,
    *,
    at: Typed,
    once: bool,
    probability: Given,
    off: bool,
    seconds: Given,
    dry_run: bool,
    listener: Listener,
) -> Outcome:
    if off:
        if at or once or probability is not None:
            raise UsageError("--off ends the fault: allowed with --host and --worker only")
        return end(inventory, "crash-worker", selection, listener=listener)
    selected, seed = targets.workers(inventory, selection)
    if at is None:
        raise UsageError(f"--at is missing: allowed is one of {', '.join(crash.POINTS)}")
    units.one_of(*crash.POINTS).option("--at", at)
    if once and probability is not None:
        raise UsageError("--once and --probability exclude each other: choose one")
    crash_probability = (
        1.0 if probability is None else units.share().option("--probability", probability)
    )
    with Hosts(inventory) as hosts:
        point = (at, crash_probability, probability is None)
        commands = [(target, fault_commands("crash-worker", target, *point)) for target in selected]
        console = console_of(listener, seed)
        return begin(hosts, console, "crash-worker", commands, seconds, dry_run)


def plain(
    inventory: Inventory,
    kind: str,
    selection: Selection,
    *,
    seconds: Given = None,
    dry_run: bool,
    listener: Listener,
) -> Outcome:
    """Inject a fault without options of its own: a lasting one, or one that is over at once."""
    selected, seed = targets.of_kind(inventory, kind, selection)
    kind = kind_of(kind.partition("-")[0], selected[0].program)
    console = console_of(listener, seed)
    with Hosts(inventory) as hosts:
        if kind.startswith("kill"):
            return inject_once(hosts, console, kind, selected, dry_run)
        commands = [(target, fault_commands(kind, target)) for target in selected]
        return begin(hosts, console, kind, commands, seconds, dry_run)
