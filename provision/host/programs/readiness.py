"""Wait until the user's own programs are ready on their hosts (provision/agent/programs/ready.py).

A program that ends again and again may be broken, or may wait for a peer. So all hosts are watched
together, and the wait ends early only when no other program is likely to help it.
"""

from __future__ import annotations

import json
import math
import re
import shlex
import time
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path

from provision.connect.contract import Connector
from provision.connect.hosts import Hosts, divided
from provision.host.layout import program_names
from provision.inventory.model import Host, Inventory
from provision.inventory.programs import UserProgram

#: Time limit for programs to be ready, and the time between two looks at all hosts, seconds.
READY_SECONDS, ROUND_SECONDS = 60.0, 1.0
STEADY_SECONDS = 1.0
#: A program is broken if it ends for the third time, or later, this many seconds after the last one
#: got ready: if no other is starting, and if only some that the inventory lists after it are.
ENDS, ALONE_SECONDS, FIRST_SECONDS = 3, 8.0, 20.0
#: Reasons against which no wait helps. The start script prints the first for a misspelt command.
NOT_FOUND, OLD_HOST = "no such program on this host", "needs a newer host: fab provision"
LOG_LINES = 8
_ENDED = re.compile(r"ended at (\d\d:\d\d:\d\d)$")

#: The reasons why programs are not ready, by host and program.
Reasons = dict[str, dict[str, str]]


def own_checks(inventory: Inventory, host: Host) -> list[str]:
    """Return the check of each of a host's own programs."""
    checks = []
    for program in inventory.programs_of(host):
        kind, _, where = program.on(host.name).ready.partition(":")
        target = "" if kind == "run" else f":{host.address}:{where}"
        checks.append(f"{program.name}={kind}{target}" if kind else program.name)
    return checks


def ready_command(inventory: Inventory, host: Host, seconds: float, *, every: bool = False) -> str:
    """Return a command that waits until a host's own programs are ready, for at most `seconds`.

    With `every` it also waits until faultline's processes run. It prints a JSON object with the
    reason for each that is not ready, and then exits with 1.
    """
    folder, checks = inventory.folder(host), []
    if every and inventory.cluster.counting:
        own = [program.name for program in inventory.programs_of(host)]
        checks = [name for name in program_names(inventory, host) if name not in own]
    checks += own_checks(inventory, host)
    words = ["-m", "faults.host.ready", f"{seconds:g}", folder, *checks]
    return shlex.join([f"{folder}/env/bin/python", "-I", *words])


def unready(
    connector: Connector, inventory: Inventory, host: Host, seconds: float, *, every: bool = False
) -> dict[str, str]:
    """Return the reasons, by name, why programs are not ready, as `ready_command` prints them.

    Raises ConnectorError.
    """
    if not (every or inventory.programs_of(host)):
        return {}
    command = f"{ready_command(inventory, host, seconds, every=every)} || [ $? = 1 ]"
    printed = connector.run(command, timeout=seconds + 120).stdout
    if not printed:  # by an earlier version, which does not know them
        names = [program.name for program in inventory.programs_of(host)] or ["faultline"]
        return dict.fromkeys(names, OLD_HOST)
    reasons: dict[str, str] = json.loads(printed)
    return reasons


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
    may end within STEADY_SECONDS of being ready: a daemon answers until its main process ends.
    """
    inventory, deadline = cluster.inventory, time.monotonic() + seconds
    waiting, watch = list(hosts), Watch([p.name for p in inventory.programs], time.monotonic())
    errors: dict[str, Exception] = {}

    def ask(host: Host) -> dict[str, str]:
        left = min(ROUND_SECONDS, max(0.0, deadline - time.monotonic()))
        connector, folder = cluster.connector(host), inventory.folder(host)
        earlier = _exits(connector, folder) if steady else {}
        if (reasons := unready(connector, inventory, host, left, every=every)) or not steady:
            return reasons
        time.sleep(STEADY_SECONDS)
        return {
            name: f"does not run; it ended at {time.strftime('%H:%M:%S', time.localtime(at))}"
            for name, at in _exits(connector, folder).items() - earlier.items()
        }

    while True:
        answers, failed = divided(cluster.each(ask, waiting))
        errors |= failed
        reasons = {name: programs for name, programs in answers.items() if programs}
        waiting = [host for host in waiting if host.name in reasons]
        broken = watch.broken(reasons, time.monotonic())
        if broken or not waiting or time.monotonic() >= deadline:
            break

    def explain(host: Host) -> None:
        for program in inventory.programs_of(host):
            why = reasons[host.name].get(program.name, "")
            ends = len(watch.ends[host.name, program.name])
            if why and not _is_final(why) and (ends or seconds >= READY_SECONDS):
                why = "ends at each start" if ends > 1 and _ENDED.search(why) else why
                words = _last_words(cluster.connector(host), inventory, host, program)
                reasons[host.name][program.name] = f"{why}:{words}"

    cluster.each(explain, waiting)
    return reasons, errors


class Watch:
    """Tells a broken program from one that waits for a peer, by the reasons of each round.

    `ends` has the times at which each has ended, by host and name.
    """

    def __init__(self, programs: Iterable[str], now: float) -> None:
        self._order = {name: number for number, name in enumerate(programs)}
        self.ends: dict[tuple[str, str], set[str]] = defaultdict(set)
        self._waiting: set[tuple[str, str]] = set()
        self._progress = now

    def broken(self, reasons: Reasons, now: float) -> set[tuple[str, str]]:
        """Return host and name of each program for which a longer wait is in vain."""
        texts = {(host, name): why for host in reasons for name, why in reasons[host].items()}
        if self._waiting - texts.keys():
            self._progress = now
        self._waiting, just_ended = set(texts), []
        for key, why in texts.items():
            ended = _ENDED.search(why) if key[1] in self._order else None  # not of faultline's own
            if ended and ended[1] not in self.ends[key]:
                self.ends[key].add(ended[1])
                just_ended.append(key)
        starting = {name for host, name in texts if len(self.ends[host, name]) < 2}
        return {key for key, why in texts.items() if _is_final(why)} | {
            key
            for key in just_ended
            if len(self.ends[key]) >= ENDS
            and now - self._progress >= self._patience(key[1], starting)
        }

    def _patience(self, name: str, starting: set[str]) -> float:
        if not starting:
            return ALONE_SECONDS
        first = min(self._order.get(other, -1) for other in starting)
        return FIRST_SECONDS if first > self._order[name] else math.inf


def _is_final(reason: str) -> bool:
    return reason.endswith((NOT_FOUND, OLD_HOST))


def _exits(connector: Connector, folder: str) -> dict[str, float]:
    """Return the time of each program's latest exit (provision/agent/programs/reaper.py)."""
    lines = connector.run(f"tail -n 100 {folder}/run/exits.history", check=False).stdout
    found = re.findall(r'"process": "([^"]+)", "at": ([\d.]+),', lines)
    return {name: float(at) for name, at in found}


def _last_words(
    connector: Connector, inventory: Inventory, host: Host, program: UserProgram
) -> str:
    """Return the end of a program's log, without the repetitions of earlier starts."""
    path = f"{inventory.folder(host)}/log/{program.name}.log"
    printed = connector.run(f"tail -n {LOG_LINES} {path} | tail -c 1500", check=False).stdout
    lines = [*dict.fromkeys(reversed(printed.strip("\n").splitlines()))][::-1]
    lines += _advice(printed, program, inventory.path.parent)
    if len(lines) < 2:
        return f" {lines[0] if lines else 'it has printed nothing'}"
    return "".join(f"\n    {line}" for line in lines)


def _advice(printed: str, program: UserProgram, folder: Path) -> list[str]:
    """Return what to write in the inventory if a program misses a module or a file."""
    if missed := re.findall(r"No module named '?(\w+)", printed):
        for name in (f"{missed[-1]}.py", missed[-1]):
            if (folder / name).exists():
                return [f'hosts get only files that are named: add "{name}" to files = [...]']
        python = "is the one of `pip`" if program.pip else "is the system's"
        pip = json.dumps([*program.pip, missed[-1]])
        return [
            f"python3 {python}, without the packages of your virtual environment:",
            f"in [[programs]] write pip = {pip}, with the name of that module's package",
        ]
    if re.search("No such file|can't cd|cannot open", printed):
        return ["hosts get only files that are named: add others, and folders, by files = [...]"]
    return []
