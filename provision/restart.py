"""Wait for the user's own programs, or start them anew."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from typing import TypedDict

from faultline.wc_client.hosts import failure_reason
from provision.connect.contract import CommandFailed
from provision.connect.hosts import Hosts, divided
from provision.host.programs.readiness import READY_SECONDS, Reasons, wait
from provision.inventory.fields import nearest
from provision.inventory.model import Host, Inventory
from provision.reporting.exit_codes import UsageError
from provision.reporting.result import Listener, Result, reasons

#: Time limit for the end of programs, in seconds.
STOP_SECONDS = 120.0


class Readiness(TypedDict):
    """``not_ready``: {host: {program: reason}}. ``errors``: {host: why it does not answer}."""

    ready: bool
    not_ready: dict[str, dict[str, str]]
    errors: dict[str, str]


def wait_ready(inventory: Inventory, seconds: float, listener: Listener) -> Result[Readiness]:
    with Hosts(inventory) as cluster:
        return _readiness(*wait(cluster, inventory.hosts, seconds, every=True), listener)


def restart(
    inventory: Inventory,
    hosts: Sequence[Host],
    process: str | None,
    listener: Listener,
    *,
    empty: bool,
) -> Result[Readiness]:
    names = [program.name for program in inventory.programs]
    if process and process not in names:
        raise UsageError(f"--process {process}: no program of your own: {nearest(process, names)}")
    own = {
        host: programs
        for host in hosts
        if (programs := [p.name for p in inventory.programs_of(host) if process in (None, p.name)])
    }
    if not own:
        raise UsageError(f"no program of your own runs on {', '.join(h.name for h in hosts)}")
    with Hosts(inventory) as cluster:

        def work(host: Host) -> None:
            folder, connector = inventory.folder(host), cluster.connector(host)
            words = ["-m", "faults.host.restart", folder, *own[host], *["--empty"] * empty]
            command = shlex.join([f"{folder}/env/bin/python", "-I", *words])
            connector.run(command, timeout=STOP_SECONDS)

        def halt(host: Host) -> None:
            folder = inventory.folder(host)
            python = f"{folder}/env/bin/python -I -m faults.host.halt {folder}"
            command = "; ".join(f"{python} {name} --kill" for name in own[host])
            cluster.connector(host).run(command, timeout=STOP_SECONDS, check=False)

        if empty and len(own) > 1:  # or a new node could copy the data of an old one
            cluster.each(halt, own)  # `work` does it too, and reports errors
        _, failed = divided(cluster.each(work, own))
        not_ready, silent = wait(cluster, (h for h in own if h.name not in failed), READY_SECONDS)
        return _readiness(not_ready, failed | silent, listener)


def _reason(host: str, error: Exception) -> str:
    if isinstance(error, CommandFailed):
        return failure_reason(error.result.stderr, error.result.exit_code)
    return str(error).removeprefix(f"{host}: ")


def _readiness(
    not_ready: Reasons, failed: dict[str, Exception], listener: Listener
) -> Result[Readiness]:
    errors = {name: _reason(name, error) for name, error in failed.items()}
    waiting = {
        f"{host} {program}": f"not ready: {reason}"
        for host, programs in not_ready.items()
        for program, reason in programs.items()
    }
    for name, reason in (waiting | errors).items():
        listener.warn(f"{name}: {reason}")
    answer = Readiness(ready=not (errors or not_ready), not_ready=not_ready, errors=errors)
    return Result(answer, ["all are ready"] * answer["ready"], reasons(waiting), reasons(errors))
