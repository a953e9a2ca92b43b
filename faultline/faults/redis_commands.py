"""The commands that break a host's Redis: arguments as typed in, an exit code out
(provision/exit_codes.py). 1: a target refused.
"""

from __future__ import annotations

import secrets

from faultline.faults import options, redis_server, remote, targets
from faultline.faults.actions import begin, console_of, end, inject_once
from faultline.faults.console import Console, Outcome
from faultline.faults.registry import REGISTRY, fault_commands
from faultline.faults.targets import Selection, Target
from provision.connect.contract import Connector
from provision.connect.hosts import Hosts
from provision.exit_codes import UsageError
from provision.inventory.model import Inventory
from provision.inventory.units import Given
from provision.result import Listener

#: Time limit for a wipe, after which its timer ends it, seconds.
WIPE_SECONDS = 60.0


def kill_redis(
    inventory: Inventory,
    selection: Selection,
    *,
    primary: bool,
    every: Given,
    off: bool,
    seconds: Given,
    dry_run: bool,
    listener: Listener,
) -> Outcome:
    if off:
        if every or seconds or selection.at_random:
            raise UsageError("--off ends the fault: allowed with --host only")
        return end(inventory, "kill-redis", selection, listener=listener)
    if primary and (every or selection.host or selection.at_random):
        raise UsageError(
            "--primary: allowed without --host, --random and --every, which stay with one host"
        )
    if every is None and seconds is not None:
        raise UsageError("--for: allowed with --every only; without, it is killed once")
    interval = None if every is None else options.EVERY.option("--every", every)
    with Hosts(inventory) as hosts:
        if primary:
            selection = Selection(redis_server.primary(inventory, hosts).name)
        selected, seed = targets.of_kind(inventory, "kill-redis", selection)
        console = console_of(listener, seed)
        if interval is None:
            return inject_once(hosts, console, "kill-redis", selected, dry_run)
        commands = [(target, fault_commands("kill-redis", target, interval)) for target in selected]
        return begin(hosts, console, "kill-redis", commands, seconds, dry_run)


def wipe_redis(
    inventory: Inventory, selection: Selection, *, yes: bool, dry_run: bool, listener: Listener
) -> Outcome:
    (target,), seed = targets.of_kind(inventory, "wipe-redis", selection)
    console = console_of(listener, seed, wiped=[], dry_run=dry_run)
    lost = f"All that it holds is lost, on disk too. {redis_server.recovery_source(target)}."
    order = remote.order(
        REGISTRY["wipe-redis"],
        target,
        fault_commands("wipe-redis", target),
        WIPE_SECONDS,
        secrets.token_hex(3),
    )
    if dry_run:
        console.print(f"{target.label}: would be {order.text}. {lost}")
        console.print(f"  would run: {order.apply}")
        return console.finish()
    if not yes:
        listener.confirm("wipe-redis", f"Wipe the Redis of {target.host.name}? {lost}")

    def work(connector: Connector, target: Target) -> int:
        process = remote.begin(connector, target.folder, order)
        remote.end(connector, target.folder, [order.id])
        connector.run(redis_server.load_functions(target), timeout=remote.BEGIN_SECONDS)
        return int(process.split()[0])

    with Hosts(inventory) as hosts:
        for _, pid in targets.on_each(hosts, [target], work):
            _report(console, target, pid, order.text, lost)
    return console.finish()


def _report(console: Console, target: Target, pid: int | Exception, text: str, lost: str) -> None:
    if isinstance(pid, Exception):
        console.fail(target.label, pid)
        return
    console.add("wiped", {"host": target.host.name, "target": target.name, "pid": pid})
    console.print(f"{target.label}: process {pid} {text}; it runs again, with the same functions")
    console.print(lost)
