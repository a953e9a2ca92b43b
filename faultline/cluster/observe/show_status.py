"""Show the cluster's status, either once or continuously."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, TextIO

from faultline.cluster.jobs import job_lookup
from faultline.cluster.observe.cluster_status import Status, gather, is_down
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
            failed = " ".join(map(sentence, _problems(current)))
            return Result(current, _text(current, everything, is_terminal), failed)
        screen = listener if listener.is_person else Listener()
        with suppress(KeyboardInterrupt), screen.live(partial(_screen, everything)) as draw:
            while True:
                draw(current)
                listener.show(Result(current))
                time.sleep(every)
                current = gather(cluster, job)
    listener.was_interrupted = True
    return Result(current)


def _problems(status: Status) -> list[str]:
    """List the errors for unreachable hosts and replicas, and for programs that are not ready."""
    found = []
    for name, host in status["hosts"].items():
        if is_down(host):
            reason = host["error"] or "No processes are running. Run `fab provision`."
            found.append(f"{name}: {reason}")
        found += [
            f"{name} {program} is not ready: {format_not_ready(why)}"
            for program, why in host["not_ready"].items()
        ]
    replicas = status["replicas"].items()
    found += [f"{name}: {one['error']}" for name, one in replicas if not one["reachable"]]
    if status["solution"]:
        found += [f"{name}: {one['error']}" for name, one in replicas if one["error"]]
    return list(dict.fromkeys([*found, *status["problems"]]))


def _text(current: Status, everything: bool, is_terminal: bool) -> Iterator[RenderableType]:
    # rich is slow to import, and only text output needs it.
    from rich.console import Console, Group  # noqa: PLC0415

    from faultline.cluster.observe import status_screen  # noqa: PLC0415

    if is_terminal and not everything:
        yield status_screen.render(current, Console().height)
        return
    lines = status_screen.summary(current) + (status_screen.details(current) if everything else [])
    yield Group(*lines) if is_terminal else "\n".join(line.plain for line in lines)


@contextmanager
def _screen(everything: bool, _: TextIO) -> Iterator[Callable[[Status], None]]:
    """Yield a function that redraws the status in place."""
    from rich.live import Live  # noqa: PLC0415 - as above

    # rich's stand-in for standard output would hide the terminal's encoding.
    with Live(auto_refresh=False, redirect_stdout=False) as live:
        yield lambda current: live.update(next(_text(current, everything, True)), refresh=True)
