"""Wait for user programs to become ready (see provision/agent/programs/ready.py).

A program that keeps exiting may be broken, or it may just need a peer that is not up yet. We
therefore watch all hosts together, and give up early only when the program is unlikely to be
waiting for another one.
"""

from __future__ import annotations

import math
import time
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from faultline_common.waiting import Deadline
from provision.agent.programs.lifecycle import ReadOutput
from provision.agent.programs.ready import AwaitReady, NotReady
from provision.agent.programs.supervisord import short_name
from provision.connect.hosts import Hosts, split_results
from provision.host.layout import program_names, readiness_checks
from provision.host.programs import startup_advice
from provision.inventory.programs import UserProgram
from provision.inventory.schema import READY_SECONDS, Host

#: The polling interval.
ROUND_SECONDS = 1.0
#: A program that has exited this often is considered broken, once no program has become ready for
#: a grace period.
EXITS_UNTIL_BROKEN = 3
#: The grace period if nothing else is starting.
GRACE_SECONDS_ALONE = 8.0
#: The grace period if only programs that are listed later in the inventory are starting.
GRACE_SECONDS_IF_FIRST = 20.0
#: The limits for the excerpt from a log.
LOG_LINES = 8
LOG_CHARACTERS = 1500

#: The reasons why programs are not ready, by host and program.
Reasons = dict[str, dict[str, str]]


class WaitOutcome(NamedTuple):
    #: Why each program is not ready, with the tail of its log if it exited or timed out.
    reasons: Reasons
    #: The error for each unreachable host.
    errors: dict[str, Exception]
    #: How to wait longer, or "" unless `ready_seconds` ran out.
    advice: str


class Instance(NamedTuple):
    """A program on one host."""

    host: str
    program: str


def wait(
    cluster: Hosts,
    hosts: Iterable[Host],
    timeout: float | None = None,
    *,
    every: bool = False,
    only: Collection[str] = (),
    steady: bool = False,
) -> WaitOutcome:
    """Wait for the user's programs on `hosts` to become ready.

    The wait ends early if a program turns out to be broken.

    - `timeout`: the longest wait in seconds. The default is the inventory's `ready_seconds`.
    - `every`: wait for the word count's programs too.
    - `only`: wait for just these programs, if any are given.
    - `steady`: require each program to stay up for a second, to detect programs that daemonize.
    """
    ready_seconds = cluster.inventory.cluster.ready_seconds
    seconds = ready_seconds if timeout is None else timeout

    poller = _Poller(
        cluster,
        list(hosts),
        seconds,
        includes_word_count=every,
        selected_programs=only,
        steady=steady,
    )
    poller.poll_until_settled()

    # After a short timeout, a running program may merely be slow, so its log is not shown.
    is_long_timeout = seconds >= min(READY_SECONDS, ready_seconds)
    reasons = poller.explain(show_all_logs=is_long_timeout)

    advice = ""
    if timeout is None and poller.has_timed_out():
        advice = (
            f"Timed out after {seconds} s. To wait longer, increase ready_seconds under [cluster]."
        )
    return WaitOutcome(reasons, poller.errors, advice)


class _Poller:
    """Keeps asking hosts which of their programs are not ready. See `wait` for the options."""

    def __init__(
        self,
        cluster: Hosts,
        hosts: list[Host],
        seconds: float,
        *,
        includes_word_count: bool,
        selected_programs: Collection[str],
        steady: bool,
    ) -> None:
        self._cluster = cluster
        self._inventory = cluster.inventory
        self._deadline = Deadline(seconds)
        self._includes_word_count = includes_word_count
        self._selected_programs = selected_programs
        self._steady = steady

        #: The hosts that may still have programs that are not ready.
        self._waiting = hosts
        #: The latest reply of each host, by name.
        self._not_ready: dict[str, dict[str, NotReady]] = {}
        self.errors: dict[str, Exception] = {}

        programs = self._inventory.programs
        names = [program.name for program in programs]
        unchecked = [program.name for program in programs if not self._is_checked(program, hosts)]
        self._watch = Watch(names, now=time.monotonic(), ignored=unchecked)

    def _is_checked(self, program: UserProgram, hosts: list[Host]) -> bool:
        """Return False if the options leave out a program, or some of its hosts."""
        if self._selected_programs and program.name not in self._selected_programs:
            return False
        if self._includes_word_count:
            return {host.name for host in hosts}.issuperset(program.hosts)
        return True

    def has_timed_out(self) -> bool:
        return self._deadline.has_passed

    def poll_until_settled(self) -> None:
        """Return once all programs are ready, one of them is broken, or the time is up."""
        while True:
            # There is no need to sleep, because each host waits for a while before it replies.
            results = self._cluster.each(self._ask, self._waiting)
            replies, errors = split_results(results)
            self._not_ready = replies
            self.errors |= errors

            # Stop asking the hosts that have failed, and those on which everything is ready.
            self._waiting = [host for host in self._waiting if replies.get(host.name)]

            broken = self._watch.broken(self._not_ready, time.monotonic())
            if broken or not self._waiting or self.has_timed_out():
                return

    def _ask(self, host: Host) -> dict[str, NotReady]:
        """Return the programs of a host that are still not ready after one round."""
        checks = self._checks(host)
        if not checks:
            return {}

        seconds = min(ROUND_SECONDS, self._deadline.seconds_left)
        request = AwaitReady(checks=checks, seconds=seconds, steady=self._steady)
        return self._cluster.call(host, request)

    def _checks(self, host: Host) -> dict[str, str]:
        """Return the readiness check of each program to wait for on a host."""
        checks = readiness_checks(self._inventory, host)

        if self._includes_word_count:
            # An empty check only requires the program to be running.
            checks = {name: checks.get(name, "") for name in program_names(self._inventory, host)}

        if selected := self._selected_programs:
            checks = {name: check for name, check in checks.items() if short_name(name) in selected}
        return checks

    def explain(self, *, show_all_logs: bool) -> Reasons:
        """Return why each program is not ready, with an excerpt from its log if it has exited."""
        reasons: Reasons = {}
        for host in self._waiting:
            statuses = self._not_ready[host.name]
            reasons[host.name] = {name: status.reason for name, status in statuses.items()}

        def add_logs(host: Host) -> None:
            for program in self._inventory.programs_of(host):
                if self._needs_log(host, program, even_if_running=show_all_logs):
                    reasons[host.name][program.name] = self._reason_with_log(host, program)

        # Errors are ignored, so a host whose logs cannot be read keeps its plain reasons.
        self._cluster.each(add_logs, self._waiting)
        return reasons

    def _needs_log(self, host: Host, program: UserProgram, *, even_if_running: bool) -> bool:
        """Return True if a program's log should be shown to explain why it is not ready."""
        status = self._not_ready[host.name].get(program.name)
        if status is None:  # the program is ready, or was not checked
            return False

        has_exited = self._watch.exit_count(Instance(host.name, program.name)) > 0
        return has_exited or even_if_running

    def _reason_with_log(self, host: Host, program: UserProgram) -> str:
        """Return why a program is not ready, followed by the end of its log."""
        status = self._not_ready[host.name][program.name]
        if status.is_final:  # the reason is the only line of the log that matters
            advice = startup_advice.for_output(status.reason, program, self._inventory)
            return status.reason + _indented(advice)

        exit_count = self._watch.exit_count(Instance(host.name, program.name))
        is_crash_loop = exit_count > 1 and bool(status.ended_at)
        reason = "keeps exiting" if is_crash_loop else status.reason
        log = _excerpt(self._cluster.call(host, ReadOutput(program=program.name)))

        # The reason includes the output of a failed readiness check.
        advice = startup_advice.for_output("\n".join([reason, *log]), program, self._inventory)
        return f"{reason}:{_after_colon(log + advice)}"


class Watch:
    """Decides whether a program that is not ready is broken or just waiting for a peer.

    `programs` has the names of the user's programs, in the order of the inventory. The `ignored`
    programs are not checked, so we assume that they are still starting.
    """

    def __init__(self, programs: Iterable[str], now: float, ignored: Iterable[str] = ()) -> None:
        self._ignored = set(ignored)
        self._positions = {name: position for position, name in enumerate(programs)}
        self._exit_times: dict[Instance, set[int]] = defaultdict(set)
        self._not_ready: dict[Instance, NotReady] = {}
        #: When we last saw a program become ready.
        self._last_progress = now

    def exit_count(self, instance: Instance) -> int:
        return len(self._exit_times[instance])

    def broken(self, answers: Mapping[str, Mapping[str, NotReady]], now: float) -> set[Instance]:
        """Return the programs that are unlikely ever to become ready.

        `answers` has the programs that are not ready now, by host and name.
        """
        not_ready = {}
        for host, statuses in answers.items():
            for program, status in statuses.items():
                not_ready[Instance(host, program)] = status

        became_ready = self._not_ready.keys() - not_ready.keys()
        if became_ready:
            self._last_progress = now
        self._not_ready = not_ready

        just_exited = self._record_new_exits()
        return {instance for instance in just_exited if self._is_hopeless(instance, now)}

    def _record_new_exits(self) -> list[Instance]:
        """Record the exits of the user's programs. Return the programs that have just exited."""
        just_exited = []
        for instance, status in self._not_ready.items():
            if instance.program not in self._positions:
                continue  # never give up on faultline's own programs

            exit_time = status.ended_at
            if exit_time and exit_time not in self._exit_times[instance]:
                self._exit_times[instance].add(exit_time)
                just_exited.append(instance)
        return just_exited

    def _is_hopeless(self, instance: Instance, now: float) -> bool:
        """Return True if we should give up on a program that has just exited."""
        exit_count = self.exit_count(instance)

        # Some failures last until the user fixes them. One exit is not proof of such a failure,
        # because the user may have applied the fix after that exit.
        needs_user_fix = self._not_ready[instance].is_final
        if needs_user_fix and exit_count > 1:
            return True

        if exit_count < EXITS_UNTIL_BROKEN:
            return False
        seconds_without_progress = now - self._last_progress
        return seconds_without_progress >= self._grace_period(instance.program)

    def _grace_period(self, program: str) -> float:
        """Return how many seconds a crashing program may wait for the others to start."""
        starting = self._starting_programs()
        if not starting:
            return GRACE_SECONDS_ALONE

        # The program may well need one that comes before it, so wait as long as that takes.
        if any(self._is_earlier_or_same(other, program) for other in starting):
            return math.inf
        return GRACE_SECONDS_IF_FIRST

    def _starting_programs(self) -> set[str]:
        """Return the programs that may be starting. One that has exited twice is crashing."""
        starting = {other.program for other in self._not_ready if self.exit_count(other) <= 1}
        return starting | self._ignored

    def _is_earlier_or_same(self, other: str, program: str) -> bool:
        if other not in self._positions:  # faultline's own programs come before the user's
            return True
        return self._positions[other] <= self._positions[program]


def _after_colon(lines: list[str]) -> str:
    if not lines:
        return " (no output)"
    if len(lines) == 1:
        return f" {lines[0]}"
    return _indented(lines)


def _indented(lines: list[str]) -> str:
    return "".join(f"\n    {line}" for line in lines)


def _excerpt(output: str) -> list[str]:
    """Return the last lines of some output, once each, because every restart repeats them."""
    lines = output[-LOG_CHARACTERS:].strip("\n").splitlines()[-LOG_LINES:]
    newest_first = dict.fromkeys(reversed(lines))
    return list(reversed(newest_first))
