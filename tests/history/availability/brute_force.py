"""What "available" means, implemented by looking at every window on a grid of whole seconds.

A window is an *outage* of a client if none of its operations succeeded in it, although the client
kept trying for more than ``within`` seconds. It kept trying if it had a request running at both
ends of the window, never rested for more than half of the limit, and was not paused or killed. A
rest just before a request that succeeds does not count as time spent trying.

Outages count from the first fault onwards or, with after="heal", only while no fault is active.
While no fault is active, each kind of operation that has worked for the client can also have an
outage of its own, except for swaps. The checker may put such an outage down to a follower, unless
every client succeeded at that kind before the faults, and never failed.

A run is available if no selected client had an outage. With "majority", it is available unless half
of the hosts or more had outages between the start of one fault and the next, or had outages that
overlap for more than ``within`` seconds.

This module must not use any of the checker's code.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property
from itertools import groupby, pairwise

from faultline.history.operation import OK, Operation

#: The end of a fault that is never healed.
NEVER = 10**6


@dataclass(frozen=True)
class Fault:
    began: int
    ended: int
    #: The host whose clients it pauses or kills, if it targets clients.
    stalls: str | None = None

    def touches(self, began: int, ended: int) -> bool:
        return self.began < ended and began < self.ended


@dataclass(frozen=True)
class Case:
    """A history that starts at 0. Operations last at least a second, and h1.2/a is a thread."""

    operations: list[Operation]
    faults: list[Fault]
    within: int
    after: str
    clients: str | list[str] | None = None
    may_have_followers: bool = True

    @cached_property
    def kinds_that_must_work(self) -> set[str]:
        kinds = {operation.kind for operation in self.operations} - {"swap"}
        if not self.may_have_followers:
            return kinds

        first_fault = min(fault.began for fault in self.faults)
        early = [operation for operation in self.operations if operation.ended < first_fault]
        used = {(client_of(use), use.kind) for use in self.operations}
        worked = {(client_of(use), use.kind) for use in early if use.result == OK}
        failed = {(client_of(use), use.kind) for use in early if use.result != OK}
        return kinds - {kind for _, kind in (used - worked) | failed}


def client_of(operation: Operation) -> str:
    return operation.process.partition("/")[0]


def host_of(client: str) -> str:
    return client.partition(".")[0]


def tried_in_vain(operations: list[Operation], began: int, ended: int, within: int) -> bool:
    successes = [operation for operation in operations if operation.result == OK]
    if any(began < success.ended < ended for success in successes):
        return False

    def is_waiting(second: int) -> bool:
        return any(operation.began <= second < operation.ended for operation in operations)

    if not (is_waiting(began) and is_waiting(ended - 1)):
        return False
    trying = ended - began
    for waits, group in groupby(range(began, ended), is_waiting):
        seconds = list(group)
        if not waits and len(seconds) > within / 2:
            return False
        if not waits and any(success.began == seconds[-1] + 1 for success in successes):
            trying -= len(seconds)
    return trying > within


def is_outage(case: Case, client: str, began: int, ended: int) -> bool:
    active = [fault for fault in case.faults if fault.touches(began, ended)]
    if any(fault.stalls == host_of(client) for fault in active):
        return False
    if active and case.after == "heal":
        return False
    operations = [operation for operation in case.operations if client_of(operation) == client]
    if tried_in_vain(operations, began, ended, case.within):
        return True
    if active:
        return False
    for kind in case.kinds_that_must_work:
        of_kind = [operation for operation in operations if operation.kind == kind]
        if has_worked(of_kind, by=began) and tried_in_vain(of_kind, began, ended, case.within):
            return True
    return False


def has_worked(operations: list[Operation], by: int) -> bool:
    return any(operation.result == OK and operation.ended <= by for operation in operations)


def outages(case: Case, client: str) -> list[tuple[int, int]]:
    first_fault = min(fault.began for fault in case.faults)
    end = max(int(operation.ended) for operation in case.operations)
    starts = range(first_fault, end)
    windows = [
        (began, ended) for began in starts for ended in range(began + case.within + 1, end + 1)
    ]
    return [window for window in windows if is_outage(case, client, *window)]


def selected_clients(case: Case) -> set[str]:
    clients = {client_of(operation) for operation in case.operations}
    if not isinstance(case.clients, list):
        return clients
    return {name for name in clients if name in case.clients or host_of(name) in case.clients}


def is_available(case: Case) -> bool:
    clients = selected_clients(case)
    down = [(host_of(name), *window) for name in clients for window in outages(case, name)]
    if case.clients != "majority":
        return not down

    hosts_down: list[set[str]] = []
    starts = sorted(fault.began for fault in case.faults)
    for start, following in pairwise([*starts, NEVER]):
        hosts_down.append(
            {host for host, began, ended in down if start <= began < ended <= following}
        )
    for start in {began for _, began, _ in down}:
        until = start + case.within
        hosts_down.append({host for host, began, ended in down if began <= start and until < ended})
    return 2 * max(map(len, hosts_down)) < len({host_of(name) for name in clients})
