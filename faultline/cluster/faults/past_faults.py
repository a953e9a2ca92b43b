"""Read the faults and unexpected program exits that hosts have recorded, as for `fab faults`.

Every job ends by reading them, so this module keeps its imports to a minimum.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterable
from typing import Any, TypedDict, cast

from faultline_common.reporting.formats import format_list
from faultline_common.reporting.result import Listener, Result, reasons
from faultline_common.wording import plural
from provision.agent.history import Lost, parse
from provision.agent.history import since as faults_since
from provision.connect import agent
from provision.connect.contract import Connector
from provision.connect.host_clock import seconds_ahead
from provision.connect.hosts import Hosts, split_results
from provision.inventory.schema import Host, Inventory

#: How long it may take to fill a disk, or for a program to exit after a failed write.
FULL_SECONDS = 3.0
WHILE_FULL = "while the disk was full, which may or may not be the cause"


class Exit(TypedDict):
    """An exit of one of your programs that no fault or command asked for."""

    #: The host that the program ran on.
    host: str
    #: The name of the program.
    process: str
    #: When the program exited, as a Unix time on this machine's clock.
    at: float
    #: How it ended, such as `exited with status 70` or `killed by SIGSEGV`.
    text: str


class Faults(TypedDict):
    """Recent faults and unexpected program exits, oldest first."""

    #: The faults, one for each host that they were on. Each has `id`, `fault` (its type), `host`,
    #: `target`, `text`, and the Unix times `began` and `ended` (None while it is active, and equal
    #: to `began` for an instantaneous fault). A power cut also has `lost`, with the number of
    #: truncated `files` and the `largest` losses as `{path: bytes}`. A fault that disappeared early
    #: has `vanished`, with the `reason` and the Unix time `until` which it should have lasted. A
    #: partition has `packets`, the number that its firewall rules affected.
    faults: list[dict[str, Any]]
    #: The program exits that were not caused by a fault.
    exits: list[Exit]
    #: The program exits while a disk was full, which may or may not have been the cause.
    exits_while_full: list[Exit]
    #: The error for each host whose records could not be read.
    errors: dict[str, str]


def faults(inventory: Inventory, seconds: float, listener: Listener) -> Result[Faults]:
    since = time.time() - seconds
    with Hosts(inventory) as hosts:

        def read(host: Host) -> tuple[list[dict[str, Any]], list[Exit], list[Exit]]:
            place = hosts.connector(host), inventory.folder(host)
            return checked_history(*place, since), *exits(*place, since)

        by_host, failed = split_results(hosts.each(read))
    errors = {name: str(error).removeprefix(f"{name}: ") for name, error in failed.items()}
    for name, reason in errors.items():
        listener.warn(f"{name}: {reason}")
    found = sorted((f for of, *_ in by_host.values() for f in of), key=lambda f: float(f["began"]))
    ended = sorted((e for _, of, _ in by_host.values() for e in of), key=lambda e: e["at"])
    full = sorted((e for *_, of in by_host.values() for e in of), key=lambda e: e["at"])
    where = " on the reachable hosts" if errors else ""
    none = [f"No faults in the last {seconds:g} s{where}."]
    texts = [*(lines(found, _time_of_day) or none), *exit_lines(ended, _time_of_day)]
    texts += exit_lines(full, _time_of_day, WHILE_FULL)
    answer = Faults(faults=found, exits=ended, exits_while_full=full, errors=errors)
    return Result(answer, texts, reasons(errors))


def history(connector: Connector, folder: str, since: float) -> list[dict[str, Any]]:
    """List the faults that were active on a host at or after the Unix time ``since``.

    See `Faults` for the keys. A fault that vanished is listed if it should have been active.

    Raises ConnectorError if the records cannot be fetched from the host.
    """
    lines = _read(connector, folder, "faults")
    return [{**fault, "host": connector.host.name} for fault in faults_since(lines, since)]


def checked_history(connector: Connector, folder: str, since: float) -> list[dict[str, Any]]:
    """Like `history`, but first have the host confirm that its active faults are in place.

    All times are on the controller's clock, so that they can be compared with a client's history.
    """
    ahead = seconds_ahead(connector)
    faults = history(connector, folder, since + ahead)
    if not all(fault["ended"] for fault in faults):
        from provision.agent.faults.engine import CheckFaults  # noqa: PLC0415 - jobs do not need it

        counters = None
        with agent.ignore_unprovisioned():
            counters = agent.call(connector, folder, CheckFaults())
        faults = history(connector, folder, since + ahead)
        faults = [(counters or {}).get(fault["id"], {}) | fault for fault in faults]
    for fault in faults:
        fault["began"] -= ahead
        if fault["ended"]:
            fault["ended"] -= ahead
        if "vanished" in fault:
            fault["vanished"]["until"] -= ahead
    return faults


def exits(connector: Connector, folder: str, since: float) -> tuple[list[Exit], list[Exit]]:
    """List the program exits on a host at or after ``since``, oldest first.

    Return the unexpected exits, and separately those that a full disk may have caused. All times
    are on the controller's clock.

    Raises ConnectorError if the records cannot be fetched from the host.
    """
    ahead = seconds_ahead(connector)
    since += ahead
    recent = (one for one in parse(_read(connector, folder, "exits")) if one["at"] >= since)
    found = [cast(Exit, {"host": connector.host.name} | one) for one in recent]
    faults = history(connector, folder, since - FULL_SECONDS) if found else []
    full = [
        (fault["began"] - FULL_SECONDS, (fault["ended"] or math.inf) + FULL_SECONDS)
        for fault in faults
        if fault["fault"] == "fill-disk"
    ]
    while_full = [one for one in found if any(begin <= one["at"] <= end for begin, end in full)]
    for one in found:
        one["at"] -= ahead
    return [one for one in found if one not in while_full], while_full


def _read(connector: Connector, folder: str, name: str) -> str:
    # Every job waits for this, and the agent would take ten times as long as `cat`.
    command = f"cd {folder}/run && cat {name}.history.1 {name}.history 2>/dev/null || :"
    return connector.run(command).stdout


def _time_of_day(at: float) -> str:
    return time.strftime("%H:%M:%S", time.localtime(at))


def exit_lines(
    ended: Iterable[Exit], clock: Callable[[float], str], cause: str = "not caused by a fault"
) -> list[str]:
    """Format one line per program exit, using `clock` to format Unix timestamps."""
    return [
        f"{clock(one['at'])}  {one['host']} {one['process']}: {one['text']} ({cause})"
        for one in ended
    ]


def lines(faults: Iterable[dict[str, Any]], clock: Callable[[float], str]) -> list[str]:
    """Format one line per fault, using `clock` to format Unix timestamps."""
    texts = []
    for fault in faults:
        began, ended = fault["began"], fault["ended"]
        end = "still active" if ended is None else "" if ended == began else f"until {clock(ended)}"
        if "vanished" in fault:
            end = f"ended early at {clock(ended)} because {fault['vanished']['reason']}"
        target = "" if fault["target"] == fault["id"] else f" {fault['target']}"
        text = f"{clock(began)}  {fault['host']}{target}: {fault['text']}, {end}".rstrip(", ")
        texts.append(f"{text}; {describe_losses(fault['lost'])}" if "lost" in fault else text)
    return texts


def describe_losses(lost: Lost) -> str:
    """Describe what a power cut lost, as in "lost 5 bytes of 'log'"."""
    losses = [f"{plural(size, 'byte')} of {path!r}" for path, size in lost["largest"].items()]
    if others := lost["files"] - len(losses):
        losses.append(f"data in {plural(others, 'other file')}")
    return f"lost {format_list(losses)}" if losses else "no files were truncated"
