"""Actions of the fault commands: begin a fault on each target, inject one that is over at once, or
end all faults of a kind.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Any

from faultline.faults import options, remote, targets
from faultline.faults.console import Console, NoEffectError, Outcome
from faultline.faults.registry import REGISTRY, FaultCommands, fault_commands
from faultline.faults.slow_worker import in_words
from faultline.faults.targets import Selection, Target
from provision.connect.contract import Connector
from provision.connect.hosts import Hosts, divided
from provision.inventory.model import Host, Inventory
from provision.inventory.units import Given
from provision.result import Listener

Measure = Callable[[Connector, Target], dict[str, Any]]


def begin(
    hosts: Hosts,
    console: Console,
    kind: str,
    commands: list[tuple[Target, FaultCommands]],
    typed_seconds: Given,
    dry_run: bool,
    measure_effect: Measure | None = None,
) -> Outcome:
    """Begin a fault on each target, and call `measure_effect` for each.

    A fault without an effect is a failure, unless it ended before the measurement did.
    """
    seconds = options.deadline(typed_seconds, REGISTRY[kind].seconds)
    orders = {
        target: remote.order(REGISTRY[kind], target, fault, seconds, secrets.token_hex(3))
        for target, fault in commands
    }
    console.answer |= {"faults": [], "dry_run": dry_run}
    if dry_run:
        for target, order in orders.items():
            console.add("faults", _entry(target, kind, order.id, seconds))
            console.print(f"{target.label}: would be {order.text} for {seconds:g} s")
            console.print(f"  would run: {order.apply}\n  and at the end: {order.heal}")
        return console.finish()

    def work(connector: Connector, target: Target) -> None:
        remote.begin(connector, target.folder, orders[target])

    begun, until = [], time.monotonic() + seconds
    for target, result in targets.on_each(hosts, orders, work):
        order = orders[target]
        if isinstance(result, Exception):
            console.fail(target.label, result)
            continue
        begun.append(target)
        console.add("faults", _entry(target, kind, order.id, seconds))
        console.print(f"{target.label}: {order.text} for {seconds:g} s")
    for target, effect in targets.on_each(hosts, begun, measure_effect) if measure_effect else []:
        if isinstance(effect, NoEffectError) and time.monotonic() >= until:
            console.print(
                f"{target.label}: effect unknown: the deadline came during the measurement"
            )
            continue
        if isinstance(effect, Exception):
            console.fail(target.label, effect)
            continue
        console.add("measured", {"host": target.host.name, "target": target.name} | effect)
        console.print(f"{target.label}: measured that it could use {in_words(effect)}")
    if begun:
        ends = REGISTRY[kind].ends + (f" --process {begun[0].name}" if "-" not in kind else "")
        ends += f" {begun[0].options}" if len(begun) == 1 else ""
        console.print(f"ends by itself; sooner with: {ends}")
        _tell_of_work(hosts, console, begun[0])
    return console.finish()


def inject_once(
    hosts: Hosts, console: Console, kind: str, selected: list[Target], dry_run: bool
) -> Outcome:
    """Inject a fault that is over at once, so that nothing has to end it."""
    console.answer |= {"killed": [], "dry_run": dry_run}
    if dry_run:
        for target in selected:
            console.print(f"{target.label}: would be {fault_commands(kind, target).text}")
        return console.finish()

    def work(connector: Connector, target: Target) -> int:
        return remote.inject_once(connector, target, kind, fault_commands(kind, target))

    for target, pid in targets.on_each(hosts, selected, work):
        if isinstance(pid, Exception):
            console.fail(target.label, pid)
            continue
        console.add("killed", {"host": target.host.name, "target": target.name, "pid": pid})
        text = fault_commands(kind, target).text
        console.print(f"{target.label}: process {pid} {text}; it is started again")
    if console.answer["killed"]:
        _tell_of_work(hosts, console, selected[0])
    return console.finish()


def _tell_of_work(hosts: Hosts, console: Console, target: Target) -> None:
    """Tell people, not programs, where the effect on workers shows, or that these have no job."""
    if not console.listener.is_person or not target.name.startswith("worker-"):
        return
    if may_count(hosts):
        console.print("see each worker's speed: fab status")
    else:
        console.print("no job is running, so workers have nothing to count: fab start-job")


def may_count(hosts: Hosts) -> bool:
    """Return True if a host runs a job, or does not answer and may run one."""

    def jobs(host: Host) -> list[str]:
        return remote.running_jobs(hosts.connector(host), hosts.inventory.folder(host))

    return any(hosts.each(jobs, hosts.inventory.origins).values())


def _entry(target: Target, kind: str, fault: str, seconds: float) -> dict[str, Any]:
    return {
        "id": fault,
        "fault": kind,
        "host": target.host.name,
        "target": target.name,
        "seconds_left": seconds,
    }


def console_of(listener: Listener, seed: int | None, **answer: Any) -> Console:
    """Return a console that first prints the seed of a random choice, if there was one."""
    if seed is None:
        return Console(listener, **answer)
    console = Console(listener, seed=seed, **answer)
    console.print(f"chosen at random; repeat it with: --random --seed {seed}")
    return console


def end(inventory: Inventory, kind: str, selection: Selection, *, listener: Listener) -> Outcome:
    """End the faults of a kind on the selected targets, by default on all.

    `pause` also ends `pause-worker`.
    """
    console = Console(listener, healed=[])
    affected = targets.hosts_named(inventory, selection.host, inventory.hosts)
    named: set[tuple[str, str]] | None = None
    if selection.process or "-" in kind:
        selected, _ = targets.of_kind(inventory, kind, replace(selection, every=True))
        affected = list(dict.fromkeys(target.host for target in selected))
        named = {(target.host.name, target.name) for target in selected}

    def matches(fault: dict[str, Any]) -> bool:
        is_kind = kind in (fault["fault"], fault["fault"].partition("-")[0])
        return is_kind and (named is None or (fault["host"], fault["target"]) in named)

    with Hosts(inventory) as hosts:
        ended, _ = end_on(hosts, console, affected, matches)
    for fault in ended:
        console.answer["healed"].append(fault["id"])
        console.print(f"{fault['host']} {fault['target']}: no longer {fault['text']}")
    if not console.answer["healed"] and not console.code:
        console.print(f"no {kind} is in force there: nothing to end")
    return console.finish()


def end_on(
    hosts: Hosts,
    console: Console,
    affected: Iterable[Host],
    matches: Callable[[dict[str, Any]], bool],
) -> tuple[list[dict[str, Any]], list[dict[str, Any]]]:
    """End the faults that match on these hosts. Return those, and the ones still in force."""

    def work(host: Host) -> tuple[list[dict[str, Any]], list[dict[str, Any]]]:
        connector, folder = hosts.connector(host), hosts.inventory.folder(host)
        faults = remote.in_force(connector, folder)
        ids = remote.end(connector, folder, [fault["id"] for fault in faults if matches(fault)])
        ended = [fault for fault in faults if fault["id"] in ids]
        return ended, [fault for fault in faults if fault not in ended]

    pairs, failed = divided(hosts.each(work, affected))
    for name, error in failed.items():
        console.fail(name, error)
    ended = [fault for healed, _ in pairs.values() for fault in healed]
    return ended, [fault for _, remaining in pairs.values() for fault in remaining]
