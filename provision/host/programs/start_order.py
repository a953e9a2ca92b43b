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
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import partial

from faultline_common.waiting import Deadline
from provision.agent.inspection import FindListeningPrograms
from provision.agent.programs.lifecycle import DeferPrograms
from provision.agent.programs.ready import AwaitReady, NotReady
from provision.connect.hosts import Hosts, split_results
from provision.host.layout import readiness_checks
from provision.host.programs.readiness import ROUND_SECONDS
from provision.inventory.programs import UserProgram
from provision.inventory.schema import Host, Inventory

#: A program has stalled if it is still not ready this long after it exited or opened a port.
STALLED_SECONDS = 5.0
#: The longest that one program can hold up the next, as a share of `ready_seconds`.
MAX_WAIT_SHARE = 1 / 3


def deferrals(inventory: Inventory, names: Collection[str]) -> dict[str, float]:
    """Return the longest time, in seconds, that each of the named programs may have to wait."""
    seconds: dict[str, float] = {}
    for position, program in enumerate(inventory.programs):
        has_to_wait = position > 0 and not program.of_solution
        if has_to_wait and program.name in names:
            # Allow for each of the programs before this one.
            seconds[program.name] = position * inventory.cluster.ready_seconds
    return seconds


def prerequisites(inventory: Inventory) -> dict[str, list[str]]:
    """Return the earlier programs that each program waits for, in the order of the inventory.

    A program does not wait for an earlier one that may need it, or that may need an even later one.
    """
    last_needed = _last_needed_positions(inventory)

    waits_for = {}
    for position, program in enumerate(inventory.programs):
        earlier_names = [earlier.name for earlier in inventory.programs[:position]]
        waits_for[program.name] = [name for name in earlier_names if last_needed[name] < position]
    return waits_for


def _last_needed_positions(inventory: Inventory) -> dict[str, int]:
    """Return the inventory position of the last program that each program needs.

    A program needs itself and the programs that it refers to. If it refers to an earlier program,
    it also needs everything that the earlier program needs.
    """
    position_by_word = _identifying_words(inventory)

    last_needed: dict[str, int] = {}
    for position, program in enumerate(inventory.programs):
        needed_positions = {position}
        for referenced_position in _referenced_positions(program, position_by_word):
            needed_positions.add(referenced_position)
            if referenced_position < position:
                earlier_program = inventory.programs[referenced_position]
                needed_positions.add(last_needed[earlier_program.name])

        last_needed[program.name] = max(needed_positions)
    return last_needed


def _referenced_positions(program: UserProgram, position_by_word: Mapping[str, int]) -> set[int]:
    """Return the positions of the programs whose host or port `program` mentions."""
    return {position_by_word[word] for word in _words_in(program) if word in position_by_word}


def _identifying_words(inventory: Inventory) -> dict[str, int]:
    """Map each host name, address and port to the position of the program that it stands for.

    If several programs share a host or a port, we assume that the first one is meant.
    """
    positions: dict[str, int] = {}
    for position, program in enumerate(inventory.programs):
        for role in program.roles:
            positions.setdefault(role.host, position)
            positions.setdefault(inventory.host(role.host).address, position)
            if port := re.match(r"(?:tcp|http):(\d+)", role.ready):
                positions.setdefault(port[1], position)
    return positions


def _words_in(program: UserProgram) -> set[str]:
    """Return the names, addresses and numbers in a program's commands and variables."""
    text = " ".join(value for _, value in (*program.lines, *program.environment))
    return set(re.findall(r"[\w.-]+", text))


def release(
    cluster: Hosts, starting: Mapping[Host, Collection[str]], warn: Callable[[str], None]
) -> dict[str, Exception]:
    """Let the deferred programs start, one after another. Return the error of each host that fails.

    `starting` has the names of the programs that are being started on each host. Other programs are
    not waited for.
    """
    startup = _Startup(cluster, starting, warn)
    deferred = deferrals(cluster.inventory, startup.not_yet_awaited)

    for name, earlier_programs in prerequisites(cluster.inventory).items():
        if name not in deferred:
            continue

        working_hosts = startup.hosts_of(name)
        if working_hosts:  # there is no point in waiting if the program cannot start anywhere
            startup.await_programs(earlier_programs)
        startup.release(name)
    return startup.errors


class _Startup:
    """The progress of programs that are being started in order. See `release` for the arguments."""

    def __init__(
        self, cluster: Hosts, starting: Mapping[Host, Collection[str]], warn: Callable[[str], None]
    ) -> None:
        self._cluster = cluster
        self._starting = starting
        self._warn = warn
        #: The programs that are being started, and that we have not waited for yet.
        self.not_yet_awaited = {name for names in starting.values() for name in names}
        #: The error of each host that has failed. Such hosts are left out from then on.
        self.errors: dict[str, Exception] = {}

    def hosts_of(self, name: str) -> list[Host]:
        """Return the working hosts on which a program is being started."""
        hosts = [host for host, names in self._starting.items() if name in names]
        return [host for host in hosts if host.name not in self.errors]

    def release(self, name: str) -> None:
        """Let a deferred program start now."""
        request = DeferPrograms(seconds={name: 0})
        send = partial(self._cluster.call, request=request)
        _, errors = split_results(self._cluster.each(send, self.hosts_of(name)))
        self.errors |= errors

    def await_programs(self, names: Iterable[str]) -> None:
        """Wait for each program in turn.

        If a program does not become ready, skip the remaining waits, in later calls too.
        """
        for name in names:
            if name not in self.not_yet_awaited:
                continue

            if self._await_program(name):
                self.not_yet_awaited.remove(name)
            else:
                self._warn(
                    f"{name} is not ready. Starting the later programs, in case it needs them."
                )
                self.not_yet_awaited.clear()

    def _await_program(self, name: str) -> bool:
        """Wait for a program on all its hosts. Return False if it stalls or takes too long."""
        ready_seconds = self._cluster.inventory.cluster.ready_seconds
        deadline = Deadline(ready_seconds * MAX_WAIT_SHARE)
        probe = _ReadinessProbe(self._cluster, name)
        unready_hosts = self.hosts_of(name)

        while True:
            unready_hosts = self._find_unready_hosts(probe, unready_hosts)
            if not unready_hosts:
                return True

            # Give up sooner if the program has stalled on every unready host. One host is not
            # enough, because a standby may exit just because its primary is still starting.
            if probe.stalled_hosts.issuperset(unready_hosts):
                deadline = Deadline(min(deadline.seconds_left, STALLED_SECONDS))
            if deadline.has_passed:
                return False

    def _find_unready_hosts(self, probe: _ReadinessProbe, hosts: list[Host]) -> list[Host]:
        """Return the hosts that reply that the program is not ready, and record any errors."""
        is_ready_on, errors = split_results(self._cluster.each(probe.is_ready, hosts))
        self.errors |= errors
        responding_hosts = [host for host in hosts if host.name not in errors]
        return [host for host in responding_hosts if not is_ready_on[host.name]]


class _ReadinessProbe:
    """Asks hosts whether one program is ready, and notices where it seems to have stalled."""

    def __init__(self, cluster: Hosts, name: str) -> None:
        self._cluster = cluster
        self._name = name
        self._first_exit_times: dict[Host, int] = {}
        #: The hosts on which the program has exited or opened a port without becoming ready.
        self.stalled_hosts: set[Host] = set()

    def is_ready(self, host: Host) -> bool:
        """Wait up to ROUND_SECONDS for the program on a host, and return whether it is ready."""
        check = readiness_checks(self._cluster.inventory, host)[self._name]
        request = AwaitReady(checks={self._name: check}, seconds=ROUND_SECONDS)
        not_ready = self._cluster.call(host, request)
        if self._name not in not_ready:
            return True

        if host not in self.stalled_hosts and self._has_stalled(host, not_ready[self._name]):
            self.stalled_hosts.add(host)
        return False

    def _has_stalled(self, host: Host, status: NotReady) -> bool:
        # The first exit that we see may be the one that we requested, so only later ones count.
        first_exit_time = self._first_exit_times.setdefault(host, status.ended_at)
        if status.ended_at > first_exit_time:
            return True

        listening = self._cluster.call(host, FindListeningPrograms(names=[self._name]))
        return bool(listening)
