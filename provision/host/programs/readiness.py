"""Wait until the user's own programs are ready on their hosts (provision/agent/programs/ready.py).

A program that ends again and again may be broken, or may wait for a peer. So all hosts are watched
together, and the wait ends early only when no other program is likely to help it.
"""

from __future__ import annotations

import json
import math
import re
import time
from collections import defaultdict
from collections.abc import Iterable, Mapping
from pathlib import Path

from provision.agent.programs.ready import AwaitReady, NotReady
from provision.connect.contract import Connector
from provision.connect.hosts import Hosts, divided
from provision.host.layout import program_names
from provision.inventory.model import Host, Inventory
from provision.inventory.programs import UserProgram

#: Time limit for programs to be ready, and the time between two looks at all hosts, seconds.
READY_SECONDS, ROUND_SECONDS = 60.0, 1.0
#: A program is broken if it ends for the third time, or later, this many seconds after the last one
#: got ready: if no other is starting, and if only some that the inventory lists after it are.
ENDS, ALONE_SECONDS, FIRST_SECONDS = 3, 8.0, 20.0
LOG_LINES = 8

#: The reasons why programs are not ready, by host and program.
Reasons = dict[str, dict[str, str]]


def own_checks(inventory: Inventory, host: Host) -> dict[str, str]:
    """Return the check of each of the user's programs on a host, as `AwaitReady` takes them."""
    checks = {}
    for program in inventory.programs_of(host):
        kind, _, where = program.on(host.name).ready.partition(":")
        checks[program.name] = kind if kind in ("", "run") else f"{kind}:{host.address}:{where}"
    return checks


def wait(
    cluster: Hosts,
    hosts: Iterable[Host],
    seconds: float,
    *,
    every: bool = False,
    steady: bool = False,
) -> tuple[Reasons, dict[str, Exception]]:
    """Wait until the programs of these hosts are ready, one is broken, or `seconds` are over.

    Return the reasons of those that are not ready, and the errors of hosts that do not answer. The
    reason of a program that has ended, or is late, has its log's end. With `steady` no program
    may end within a second of being ready: a daemon answers until its main process ends.
    """
    inventory, deadline = cluster.inventory, time.monotonic() + seconds
    waiting, watch = list(hosts), Watch([p.name for p in inventory.programs], time.monotonic())
    errors: dict[str, Exception] = {}

    def ask(host: Host) -> dict[str, NotReady]:
        always = dict.fromkeys(program_names(inventory, host) if every else (), "")
        if not (checks := always | own_checks(inventory, host)):
            return {}
        left = min(ROUND_SECONDS, max(0.0, deadline - time.monotonic()))
        return cluster.call(host, AwaitReady(checks=checks, seconds=left, steady=steady))

    while True:
        answers, failed = divided(cluster.each(ask, waiting))
        errors |= failed
        waiting = [host for host in waiting if answers.get(host.name)]
        if watch.broken(answers, time.monotonic()) or not waiting or time.monotonic() >= deadline:
            break
    reasons = {
        host.name: {name: found["reason"] for name, found in answers[host.name].items()}
        for host in waiting
    }

    def explain(host: Host) -> None:
        for program in inventory.programs_of(host):
            found = answers[host.name].get(program.name)
            ends = len(watch.ends[host.name, program.name])
            if found and not found["is_final"] and (ends or seconds >= READY_SECONDS):
                why = "keeps exiting" if ends > 1 and found["ended_at"] else found["reason"]
                words = _log_tail(cluster.connector(host), inventory, host, program)
                reasons[host.name][program.name] = f"{why}:{words}"

    cluster.each(explain, waiting)
    return reasons, errors


class Watch:
    """Tells a broken program from one that waits for a peer, by the reasons of each round.

    `ends` has the times at which each has ended, by host and name.
    """

    def __init__(self, programs: Iterable[str], now: float) -> None:
        self._order = {name: number for number, name in enumerate(programs)}
        self.ends: dict[tuple[str, str], set[int]] = defaultdict(set)
        self._waiting: set[tuple[str, str]] = set()
        self._progress = now

    def broken(
        self, answers: Mapping[str, Mapping[str, NotReady]], now: float
    ) -> set[tuple[str, str]]:
        """Return host and name of each program for which a longer wait is in vain."""
        found = {(host, name): why for host in answers for name, why in answers[host].items()}
        if self._waiting - found.keys():
            self._progress = now
        self._waiting, just_ended = set(found), []
        for key, why in found.items():
            is_users = key[1] in self._order  # faultline's own programs are never given up
            if is_users and why["ended_at"] and why["ended_at"] not in self.ends[key]:
                self.ends[key].add(why["ended_at"])
                just_ended.append(key)
        starting = {name for host, name in found if len(self.ends[host, name]) < 2}
        return {key for key, why in found.items() if why["is_final"]} | {
            key
            for key in just_ended
            if len(self.ends[key]) >= ENDS
            and now - self._progress >= self._grace_period(key[1], starting)
        }

    def _grace_period(self, name: str, starting: set[str]) -> float:
        if not starting:
            return ALONE_SECONDS
        first = min(self._order.get(other, -1) for other in starting)
        return FIRST_SECONDS if first > self._order[name] else math.inf


def _log_tail(connector: Connector, inventory: Inventory, host: Host, program: UserProgram) -> str:
    """Return the end of a program's log, without the repetitions of earlier starts."""
    path = f"{inventory.folder(host)}/log/{program.name}.log"
    printed = connector.run(f"tail -n {LOG_LINES} {path} | tail -c 1500", check=False).stdout
    lines = [*dict.fromkeys(reversed(printed.strip("\n").splitlines()))][::-1]
    lines += _advice(printed, program, inventory.path.parent)
    if len(lines) < 2:
        return f" {lines[0] if lines else '(no output)'}"
    return "".join(f"\n    {line}" for line in lines)


def _advice(printed: str, program: UserProgram, folder: Path) -> list[str]:
    """Return what to write in the inventory if a program misses a module or a file."""
    if missed := re.findall(r"No module named '?(\w+)", printed):
        for name in (f"{missed[-1]}.py", missed[-1]):
            if (folder / name).exists():
                return [f'Only listed files are copied to hosts. Add "{name}" to files = [...].']
        python = "the packages listed in `pip`" if program.pip else "the system's packages"
        pip = json.dumps([*program.pip, missed[-1]])
        return [
            f"On hosts, python3 uses {python}, not your virtual environment.",
            f"Set pip = {pip} under [[programs]] (the package name may differ).",
        ]
    if re.search("No such file|can't cd|cannot open", printed):
        return ["Only listed files are copied to hosts. Add any missing paths to files = [...]."]
    return []
