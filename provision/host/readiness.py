"""Wait for user programs to become ready (see provision/agent/programs/ready.py).

A program that keeps exiting may be broken, or it may just need a peer that is not up yet. We
therefore watch all hosts together, and give up early only when the program is unlikely to be
waiting for another one.
"""

from __future__ import annotations

import json
import math
import re
import time
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path

from provision.agent.programs.capture import STAMP
from provision.agent.programs.lifecycle import log_offset_file
from provision.agent.programs.ready import AwaitReady, NotReady
from provision.agent.programs.supervisord import short_name
from provision.connect.contract import Connector
from provision.connect.hosts import Hosts, split_results
from provision.host.layout import program_names, readiness_checks
from provision.inventory.programs import UserProgram
from provision.inventory.schema import READY_SECONDS, Host, Inventory

#: The polling interval.
ROUND_SECONDS = 1.0
#: A program is considered broken once it has exited ENDS times and no program has become ready for
#: a grace period. That period is ALONE_SECONDS if nothing else is starting, or FIRST_SECONDS if
#: only programs listed later in the inventory are starting.
ENDS, ALONE_SECONDS, FIRST_SECONDS = 3, 8.0, 20.0
LOG_LINES = 8

#: The reasons why programs are not ready, by host and program.
Reasons = dict[str, dict[str, str]]


def wait(
    cluster: Hosts,
    hosts: Iterable[Host],
    timeout: float | None = None,
    *,
    every: bool = False,
    only: Collection[str] = (),
    steady: bool = False,
) -> tuple[Reasons, dict[str, Exception], str]:
    """Wait for the programs on `hosts` to become ready.

    Stop waiting if a program turns out to be broken or the timeout expires, which by default takes
    `ready_seconds`. If `steady` is set, each program must also stay up for a second. This detects
    programs that daemonize. If `only` has any names, all other programs are ignored.

    Return two dicts and a hint. The first dict gives a reason for each program that is not ready,
    including the tail of its log if it exited or timed out. The second gives the error for each
    unreachable host. The hint says how to wait longer, or is "" unless `ready_seconds` ran out.
    """
    inventory = cluster.inventory
    seconds = inventory.cluster.ready_seconds if timeout is None else timeout
    deadline = time.monotonic() + seconds
    waiting, names = list(hosts), [program.name for program in inventory.programs]
    selected = {host.name for host in waiting}
    ignored = [
        program.name
        for program in inventory.programs
        if (only and program.name not in only) or (every and not selected >= set(program.hosts))
    ]
    watch = Watch(names, time.monotonic(), ignored)
    errors: dict[str, Exception] = {}

    def ask(host: Host) -> dict[str, NotReady]:
        always = dict.fromkeys(program_names(inventory, host) if every else (), "")
        checks = {
            name: check
            for name, check in (always | readiness_checks(inventory, host)).items()
            if not only or short_name(name) in only
        }
        if not checks:
            return {}
        left = min(ROUND_SECONDS, max(0.0, deadline - time.monotonic()))
        return cluster.call(host, AwaitReady(checks=checks, seconds=left, steady=steady))

    while True:
        answers, failed = split_results(cluster.each(ask, waiting))
        errors |= failed
        waiting = [host for host in waiting if answers.get(host.name)]
        if watch.broken(answers, time.monotonic()) or not waiting or time.monotonic() >= deadline:
            break
    reasons = {
        host.name: {name: found["reason"] for name, found in answers[host.name].items()}
        for host in waiting
    }
    is_long_wait = seconds >= min(READY_SECONDS, inventory.cluster.ready_seconds)

    def explain(host: Host) -> None:
        for program in inventory.programs_of(host):
            found = answers[host.name].get(program.name)
            ends = len(watch.ends[host.name, program.name])
            if found and not found["is_final"] and (ends or is_long_wait):
                why = "keeps exiting" if ends > 1 and found["ended_at"] else found["reason"]
                words = _log_tail(cluster.connector(host), inventory, host, program)
                reasons[host.name][program.name] = f"{why}:{words}"

    cluster.each(explain, waiting)
    advice = f"Timed out after {seconds} s. To wait longer, increase ready_seconds under [cluster]."
    return reasons, errors, advice if timeout is None and time.monotonic() >= deadline else ""


class Watch:
    """Decides whether a program that is not ready is broken or just waiting for a peer.

    `ends` maps each (host, program) pair to the times at which the program exited. The `ignored`
    programs are not checked, so we assume that they are still starting.
    """

    def __init__(self, programs: Iterable[str], now: float, ignored: Iterable[str] = ()) -> None:
        self._ignored = set(ignored)
        self._order = {name: number for number, name in enumerate(programs)}
        self.ends: dict[tuple[str, str], set[int]] = defaultdict(set)
        self._waiting: set[tuple[str, str]] = set()
        self._progress = now

    def broken(
        self, answers: Mapping[str, Mapping[str, NotReady]], now: float
    ) -> set[tuple[str, str]]:
        """Return a (host, program) pair for each program that is unlikely ever to become ready."""
        found = {(host, name): why for host in answers for name, why in answers[host].items()}
        if self._waiting - found.keys():
            self._progress = now
        self._waiting, just_ended = set(found), []
        for key, why in found.items():
            is_users = key[1] in self._order  # never give up on faultline's own programs
            if is_users and why["ended_at"] and why["ended_at"] not in self.ends[key]:
                self.ends[key].add(why["ended_at"])
                just_ended.append(key)
        starting = {name for host, name in found if len(self.ends[host, name]) < 2}
        # The first exit that we see may be old, and the user may have fixed its cause since then.
        return {key for key in just_ended if found[key]["is_final"] and len(self.ends[key]) > 1} | {
            key
            for key in just_ended
            if len(self.ends[key]) >= ENDS
            and now - self._progress >= self._grace_period(key[1], starting | self._ignored)
        }

    def _grace_period(self, name: str, starting: set[str]) -> float:
        if not starting:
            return ALONE_SECONDS
        first = min(self._order.get(other, -1) for other in starting)
        return FIRST_SECONDS if first > self._order[name] else math.inf


def _log_tail(connector: Connector, inventory: Inventory, host: Host, program: UserProgram) -> str:
    """Return a program's latest output, without the duplicate lines that restarts produce."""
    log = f"{inventory.folder(host)}/log/{program.name}.log"
    command = (
        f"offset=$(cat {log_offset_file(inventory.folder(host), program.name)})"
        f' && [ "$offset" -le $(wc -c < {log}) ] || offset=0;'  # logs shrink on rotation
        f" tail -c +$((offset + 1)) {log} | tail -n {LOG_LINES}"
        f" | LC_ALL=C sed -E 's/{STAMP}//' | tail -c 1500"
    )
    printed = connector.run(command, check=False).stdout
    lines = [*dict.fromkeys(reversed(printed.strip("\n").splitlines()))][::-1]
    lines += _advice(printed, program, inventory.path.parent)
    if len(lines) < 2:
        return f" {lines[0] if lines else '(no output)'}"
    return "".join(f"\n    {line}" for line in lines)


def _advice(printed: str, program: UserProgram, folder: Path) -> list[str]:
    """Suggest an inventory change if a program's log reports a missing module or file."""
    if missed := re.findall(r"No module named '?(\w+)", printed):
        for name in (f"{missed[-1]}.py", missed[-1]):
            if (folder / name).exists():
                return [f'Only listed files are copied to hosts. Add "{name}" to files = [...].']
        python = "the packages listed in `pip`" if program.pip else "the system's packages"
        pip = json.dumps([*program.pip, missed[-1]])
        return [
            f"On hosts, python3 uses {python}, not your virtual environment.",
            f"Set pip = {pip} under [[programs]]. The package name may differ from the module's.",
        ]
    if re.search("No such file|can't cd|cannot open", printed):
        return ["Only listed files are copied to hosts. Add any missing paths to files = [...]."]
    return []
