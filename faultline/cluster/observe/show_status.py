"""Show the cluster's status, either once or continuously."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, TextIO

from faultline.cluster.jobs import job_lookup
from faultline.cluster.observe.cluster_status import (
    HostStatus,
    Status,
    gather,
    is_down,
    unreachable_replicas,
)
from faultline.cluster.wc_client.replica_reader import ReplicaReader
from faultline_common.reporting.formats import format_not_ready
from faultline_common.reporting.result import Listener, Result
from faultline_common.wording import sentence
from provision.inventory.schema import Inventory

if TYPE_CHECKING:
    from rich.console import RenderableType


def status(
    inventory: Inventory, job: str, listener: Listener, *, every: float | None, everything: bool
) -> Result[Status]:
    """Return the cluster's status.

    If ``every`` is set, keep refreshing the display at that interval until the user presses Ctrl-C.
    """
    with ReplicaReader(inventory, may_only_run=not job) as cluster:
        if job:
            job = job_lookup.require(cluster, job).name

        current = gather(cluster, job)
        if every is None:
            is_terminal = bool(listener.out and listener.out.isatty())
            text = _format_status(current, everything=everything, is_terminal=is_terminal)
            failure = " ".join(sentence(error) for error in _errors(current))
            return Result(current, text, failure)

        # For a program, draw on a listener that shows nothing, and only send the results.
        screen = listener if listener.is_person else Listener()
        display = partial(_live_display, everything=everything)
        with suppress(KeyboardInterrupt), screen.live(display) as draw:
            while True:
                draw(current)
                listener.show(Result(current))
                time.sleep(every)
                current = gather(cluster, job)

    listener.was_interrupted = True
    return Result(current)


def _errors(status: Status) -> list[str]:
    """List the errors for unreachable hosts and replicas, and for programs that are not ready."""
    errors = []
    for name, host in status["hosts"].items():
        errors += _host_errors(name, host)

    replicas = status["replicas"]
    failed_replicas = unreachable_replicas(status)
    if status["solution"]:  # its replica can be reachable although its code has failed
        failed_replicas += [name for name, replica in replicas.items() if replica["error"]]
    errors += [f"{name}: {replicas[name]['error']}" for name in failed_replicas]

    errors += status["problems"]
    return list(dict.fromkeys(errors))  # a host and its replica may have the same error


def _host_errors(name: str, host: HostStatus) -> list[str]:
    errors = []
    if is_down(host):
        reason = host["error"] or "No processes are running. Run `fab provision`."
        errors.append(f"{name}: {reason}")

    for program, reason in host["not_ready"].items():
        errors.append(f"{name} {program} is not ready: {format_not_ready(reason)}")
    return errors


def _format_status(
    status: Status, *, everything: bool, is_terminal: bool
) -> Iterator[RenderableType]:
    """Yield the status as text. This is a generator, so that JSON output never pays for it."""
    # rich is slow to import, and only text output needs it.
    from rich.console import Console, Group  # noqa: PLC0415

    from faultline.cluster.observe import status_details, status_screen  # noqa: PLC0415

    if is_terminal and not everything:
        yield status_screen.render(status, Console().height)
        return

    lines = status_screen.summary(status)
    if everything:
        lines += status_details.details(status)

    if is_terminal:
        yield Group(*lines)
    else:
        yield "\n".join(line.plain for line in lines)


@contextmanager
def _live_display(_out: TextIO, *, everything: bool) -> Iterator[Callable[[Status], None]]:
    """Yield a function that redraws the status in place."""
    from rich.live import Live  # noqa: PLC0415 - as above

    # rich's stand-in for standard output would hide the terminal's encoding.
    with Live(auto_refresh=False, redirect_stdout=False) as live:

        def draw(status: Status) -> None:
            screen = next(_format_status(status, everything=everything, is_terminal=True))
            live.update(screen, refresh=True)

        yield draw
