"""Start user programs in the order of the inventory, each once the earlier ones are ready.

The order is only a hint, because an earlier program may need a later one: a proxy may be listed
before its backend, and the members of one cluster may be separate programs. So we do not wait for a
program that refers to a later one, and if a program stalls, we start all the rest at once. The
order never causes a failure. readiness.py decides afterwards whether the programs are ready.

Callers first defer the programs (provision/agent/programs/deferral.py), then have supervisord start
them all, and then call `release`.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Collection, Mapping
from functools import partial

from provision.agent.inspection import FindListeningPrograms
from provision.agent.programs.deferral import DeferPrograms
from provision.agent.programs.ready import AwaitReady
from provision.connect.hosts import Hosts, split_results
from provision.host.layout import readiness_checks
from provision.host.readiness import ROUND_SECONDS
from provision.inventory.programs import RUN
from provision.inventory.schema import Host, Inventory

#: A program has stalled if it is still not ready this long after it exited or opened a port.
STALLED_SECONDS = 5.0
#: The longest that one program can hold up the next, as a share of `ready_seconds`.
PATIENCE = 1 / 3


def deferrals(inventory: Inventory, names: Collection[str]) -> dict[str, float]:
    """Return the longest time, in seconds, that each of the named programs may have to wait."""
    return {
        program.name: position * inventory.cluster.ready_seconds
        for position, program in enumerate(inventory.programs)
        if position and program.name in names and not program.of_solution
    }


def prerequisites(inventory: Inventory) -> dict[str, list[str]]:
    """Return the earlier programs that each program waits for, in the order of the inventory.

    A program refers to another if its commands or environment contain the name or address of that
    program's host, or the port of its readiness check. If several programs share a host or a port,
    we assume that the first one is meant.
    """
    owners: dict[str, int] = {}
    for position, program in enumerate(inventory.programs):
        for role in program.roles:
            ports = [] if role.ready.startswith(RUN) else re.findall(r"\d+", role.ready)[:1]
            for word in (role.host, inventory.host(role.host).address, *ports):
                owners.setdefault(word, position)
    needs: dict[str, int] = {}  # the position of the last program that each one may need
    found = {}
    for position, program in enumerate(inventory.programs):
        found[program.name] = [name for name, last in needs.items() if last < position]
        text = " ".join(value for _, value in (*program.lines, *program.environment))
        others = {owners[word] for word in re.findall(r"[\w.-]+", text) if word in owners}
        indirect = (needs.get(inventory.programs[other].name, other) for other in others)
        needs[program.name] = max((position, *indirect))
    return found


def release(
    cluster: Hosts, starting: Mapping[Host, Collection[str]], warn: Callable[[str], None]
) -> dict[str, Exception]:
    """Let the deferred programs start, one after another. Return the error of each host that fails.

    `starting` has the names of the programs that are being started on each host. Other programs are
    not waited for.
    """
    errors: dict[str, Exception] = {}
    pending = {name for names in starting.values() for name in names}

    def hosts_of(name: str) -> list[Host]:
        return [host for host in starting if name in starting[host] and host.name not in errors]

    deferred = deferrals(cluster.inventory, pending)
    for name, earlier in prerequisites(cluster.inventory).items():
        if name not in deferred:
            continue
        for other in earlier if hosts_of(name) else ():
            if other in pending and not _await_program(cluster, other, hosts_of(other), errors):
                warn(f"{other} is not ready. Starting the later programs, in case it needs them.")
                pending.clear()
            pending.discard(other)
        request = DeferPrograms(seconds={name: 0})
        results = cluster.each(partial(cluster.call, request=request), hosts_of(name))
        errors |= split_results(results)[1]
    return errors


def _await_program(
    cluster: Hosts, name: str, hosts: list[Host], errors: dict[str, Exception]
) -> bool:
    """Wait for a program to be ready on `hosts`. Return False if it stalls or takes too long.

    A host that fails is added to `errors`, and is not waited for.
    """
    inventory = cluster.inventory
    deadline = time.monotonic() + PATIENCE * inventory.cluster.ready_seconds
    first_exits: dict[Host, int] = {}
    stalled: set[Host] = set()

    def is_ready(host: Host) -> bool:
        checks = {name: readiness_checks(inventory, host)[name]}
        found = cluster.call(host, AwaitReady(checks=checks, seconds=ROUND_SECONDS)).get(name)
        if found and host not in stalled:
            # The first exit that we see may be the one that we requested.
            has_exited = found["ended_at"] > first_exits.setdefault(host, found["ended_at"])
            if has_exited or cluster.call(host, FindListeningPrograms(names=[name])):
                stalled.add(host)
        return not found

    while True:
        answers, failed = split_results(cluster.each(is_ready, hosts))
        errors |= failed
        if not (hosts := [host for host in hosts if not answers.get(host.name, True)]):
            return True
        if stalled.issuperset(hosts):  # a standby may exit only because its primary is starting
            deadline = min(deadline, time.monotonic() + STALLED_SECONDS)
        if time.monotonic() >= deadline:
            return False
