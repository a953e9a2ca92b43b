"""`fab faults`: list recent faults and unexpected program exits."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from typing import Any, TypedDict

from cgroups.common.wording import plural
from faultline.faults.recorded_faults import Exit, checked_history, exits
from provision.agent.records.history import Lost
from provision.connect.hosts import Hosts, split_results
from provision.inventory.model import Host, Inventory
from provision.reporting.formats import format_list
from provision.reporting.result import Listener, Result, reasons

WHILE_FULL = "while the disk was full, which may or may not be the cause"


class Faults(TypedDict):
    """Recent faults and program exits. A full disk may or may not explain ``exits_while_full``."""

    faults: list[dict[str, Any]]
    exits: list[Exit]
    exits_while_full: list[Exit]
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
