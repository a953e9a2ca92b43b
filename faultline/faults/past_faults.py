"""`fab faults`: the faults of the last minutes, also those that have ended."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from itertools import chain
from typing import Any, TypedDict

from faultline.faults.recorded_faults import history
from provision.connect.hosts import Hosts, divided
from provision.inventory.model import Inventory
from provision.result import Listener, Result, reasons


class Faults(TypedDict):
    faults: list[dict[str, Any]]
    errors: dict[str, str]


def faults(inventory: Inventory, seconds: float, listener: Listener) -> Result[Faults]:
    since = time.time() - seconds
    with Hosts(inventory) as hosts:
        by_host, failed = divided(
            hosts.each(lambda host: history(hosts.connector(host), inventory.folder(host), since))
        )
    errors = {name: str(error).removeprefix(f"{name}: ") for name, error in failed.items()}
    for name, reason in errors.items():
        listener.warn(f"{name}: {reason}")
    found = sorted(chain(*by_host.values()), key=lambda fault: float(fault["began"]))
    texts = lines(found, lambda at: time.strftime("%H:%M:%S", time.localtime(at)))
    none = [f"no fault in the last {seconds:g} s{' on the hosts that answer' if errors else ''}"]
    return Result(Faults(faults=found, errors=errors), texts or none, reasons(errors))


def lines(faults: Iterable[dict[str, Any]], clock: Callable[[float], str]) -> list[str]:
    """Describe faults, a line each. `clock` formats seconds since the epoch."""
    texts = []
    for fault in faults:
        began, ended = fault["began"], fault["ended"]
        end = "in force" if ended is None else "" if ended == began else f"until {clock(ended)}"
        target = "" if fault["target"] == fault["id"] else f" {fault['target']}"
        texts.append(
            f"{clock(began)}  {fault['host']}{target}: {fault['text']}, {end}".rstrip(", ")
        )
    return texts
