"""`fab partition` and `fab heal`: arguments as typed in, an exit code out.

1: a host refused, or no effect was measured. A partition begins on all its hosts, each with a
deadline of its own, or on none.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Iterable
from dataclasses import asdict
from itertools import product
from typing import Any

from faultline.faults import options, remote
from faultline.faults.actions import end_on, may_count
from faultline.faults.console import Console, NoEffectError, Outcome
from faultline.faults.host.engine import FaultRequest
from faultline.faults.names import BREAKS
from faultline.faults.network import reachability, stalls
from faultline.faults.network.options import PartitionOptions, parse_partition
from faultline.faults.network.partition import PartitionSpec, affected_hosts, ports_of
from faultline.faults.network.topology import connected, pairs
from faultline.faults.registry import REGISTRY, fault_commands
from provision.connect.factory import abilities
from provision.connect.hosts import Hosts, divided
from provision.exit_codes import UsageError
from provision.inventory.model import Host, Inventory
from provision.inventory.units import Given, Listed, listed
from provision.result import Listener

KIND = "partition"
#: A link is cut if no connection is made within this time, seconds.
CONNECT_TIMEOUT = 0.6


def partition(
    inventory: Inventory,
    shape: PartitionOptions,
    *,
    seconds: Given,
    dry_run: bool,
    listener: Listener,
    unmeasured: bool = False,
) -> Outcome:
    spec, command, seed = parse_partition(inventory, shape)
    duration = options.deadline(seconds, REGISTRY[KIND].seconds)
    orders = _orders(inventory, spec, duration)
    name = next(iter(orders.values())).id
    console = Console(listener, id=name, seconds=duration, dry_run=dry_run)
    console.answer |= {"cuts": sorted(spec.cuts), "links": sorted(spec.links), "faults": []}
    if seed is not None:
        console.answer["seed"] = seed
    console.print(f"{command}: {'would be ' if dry_run else ''}{name}, for {duration:g} s")
    console.answer["firewall"] = abilities(inventory).has_firewall
    if not console.answer["firewall"]:
        console.print(stalls.NOTE)
    if dry_run:
        for host, order in orders.items():
            console.print(f"{host}: would be: {order.text}\n  would run:\n{order.apply}")
            console.print(f"  and at the end:\n{order.heal}")
        return console.finish()
    begun = time.monotonic()
    with Hosts(inventory) as hosts:
        if not _begin(hosts, orders, console):
            return console.finish()
        if spec.dead and not unmeasured:
            _measure(hosts, spec, console, begun + duration)
        if spec.dead and listener.is_person and len(inventory.replicas) > 1 and may_count(hosts):
            console.print("a job is running; see what each replica misses: fab status --watch")
    console.print(f"ends by itself; sooner with: fab heal, or fab heal --only {name}")
    return console.finish()


def _orders(inventory: Inventory, spec: PartitionSpec, seconds: float) -> dict[str, FaultRequest]:
    """Return the order to each affected host, by the host's name. All have the same ID."""
    tag = secrets.token_hex(3)
    name = f"{KIND}-{tag}"
    orders = {}
    for host in affected_hosts(inventory, spec):
        commands = asdict(fault_commands(KIND, inventory, host, spec, name, tag))
        # The target is the fault itself, so another partition adds to it and replaces nothing.
        orders[host.name] = FaultRequest(
            id=name, fault=KIND, target=name, seconds=seconds, **commands
        )
    return orders


def _begin(hosts: Hosts, orders: dict[str, FaultRequest], console: Console) -> bool:
    """Begin a partition on all its hosts. If one refuses, end it on all and return False."""

    def work(host: Host) -> None:
        remote.begin(hosts.connector(host), hosts.inventory.folder(host), orders[host.name])

    _, failed = divided(hosts.each(work, map(hosts.inventory.host, orders)))
    for name, order in orders.items():
        if name in failed:
            console.fail(name, failed[name])
            continue
        entry = {"id": order.id, "fault": KIND, "host": name, "target": order.target}
        console.add("faults", entry | {"text": order.text, "seconds_left": order.seconds})
        console.print(f"{name}: {order.text}")
    if failed:
        console.answer["faults"] = []
        console.print("a host refused the partition, so it is removed from all")
        name = next(iter(orders.values())).id
        _end(hosts, map(hosts.inventory.host, orders), lambda f: f["id"] == name, console)
    return not failed


def _measure(hosts: Hosts, spec: PartitionSpec, console: Console, until: float) -> None:
    """Measure which host reaches which. A connection that should be impossible is a failure.

    After `until`, on the monotonic clock, the partition may have ended: then nothing is concluded.
    """
    inventory = hosts.inventory
    ports = spec.ports or (inventory.redis.port,)
    rows, failed = reachability.matrix(hosts, CONNECT_TIMEOUT, ports)
    for name, error in failed.items():
        console.fail(name, error)
    console.answer["reachability"] = reachability.reached_by_host(rows)
    who = "host's workers reach" if inventory.cluster.counting else "host reaches"
    how = "measured, " if abilities(inventory).has_firewall else ""
    console.print(f"{how}which {who} which host:")
    for line in reachability.matrix_lines(rows):
        console.print(f"  {line}")
    if time.monotonic() >= until:
        console.print("effect unknown: the deadline came during the measurement")
        return
    names = [host.name for host in inventory.hosts]
    broken = {pair for pair in pairs(names) if not connected(spec.cuts, *pair)} | spec.links
    for (a, b), port in product(sorted(broken), ports):
        name = reachability.column(inventory, b, port)
        if rows.get(a, {}).get(name, "not measured") == "":
            console.fail(a, NoEffectError(f"still reaches {name}: the cut has no effect"))


def heal(
    inventory: Inventory,
    *,
    only: Listed,
    listener: Listener,
    all: bool = False,
    then: Callable[[Inventory, Console], None] | None = None,
) -> Outcome:
    """End faults, and prove the links. ``then`` may say more once all hosts reach each other."""
    ids = listed(only)
    for name in ids:
        if not name.startswith(tuple(f"{kind}-" for kind in BREAKS)):
            raise UsageError(f"--only {name!r}: an id as `fab status` shows it: {KIND}-1a2b3c")
    if ids and all:
        raise UsageError("--only and --all exclude each other: choose one")
    console = Console(listener, healed=[])
    with Hosts(inventory) as hosts:
        ended, left = _end(
            hosts,
            inventory.hosts,
            lambda f: f["id"] in ids if ids else all or f["fault"] == KIND,
            console,
        )
        if not console.answer["healed"]:
            silent = {error["target"] for error in console.answer.get("errors", ())}
            where = f" on the hosts that answer (not {', '.join(silent)})" if silent else ""
            kind = "fault" if all else "partition"
            subject = f"{','.join(ids)} is not" if ids else f"no {kind} is"
            console.print(f"{subject} in force{where}: nothing to end")
        if ids and not any(name.startswith(f"{KIND}-") for name in ids):
            return console.finish()  # these faults cut no links
        cut = {port for fault in ended for port in ports_of(fault["text"])}
        ports = sorted({inventory.redis.port} | cut)
        # If other partitions are still in force, do not wait until all hosts are connected.
        measure = reachability.matrix if left else reachability.proof
        rows, failed = measure(hosts, ports=ports)
    for name, error in failed.items():
        console.fail(name, error)
    console.answer["reachability"] = reachability.reached_by_host(rows)
    missing = reachability.missing(rows)
    for line in reachability.matrix_lines(rows):
        console.print(line)
    for text in missing:
        where, _, reason = text.partition(" ")
        console.fail(where, NoEffectError(reason))
    console.answer["reachable"] = not (missing or failed)
    if left:
        console.print(f"still in force: {', '.join(left)}")
    if console.answer["reachable"]:
        console.print("every host reaches every other")
        if then:
            then(inventory, console)
    return console.finish()


def _end(
    hosts: Hosts,
    affected: Iterable[Host],
    matches: Callable[[dict[str, Any]], bool],
    console: Console,
) -> tuple[list[dict[str, Any]], list[str]]:
    """End the faults that match. Return them, and the IDs of partitions still in force."""
    ended, remaining = end_on(hosts, console, affected, matches)
    for fault in ended:
        console.add("healed", {"id": fault["id"], "host": fault["host"]})
        console.print(f"{fault['host']}: ended {fault['id']}: {fault['text']}")
    return ended, sorted({fault["id"] for fault in remaining if fault["fault"] == KIND})
