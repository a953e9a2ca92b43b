"""Show the cluster's status, either once or continuously."""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, TextIO

from faultline.cluster.jobs import job_lookup
from faultline.cluster.observe import health, status_details, status_screen
from faultline.cluster.observe.cluster_status import Status, gather
from faultline.cluster.wc_client.replica_reader import ReplicaReader
from faultline_common.reporting.output import with_program_name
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
            job = job_lookup.with_replacement(cluster, job_lookup.require(cluster, job)).name
        # Measuring the processes' CPU usage takes time, and the screen does not show it.
        fetch_status = partial(gather, cluster, job, with_cpu_usage=not listener.is_person)
        if every is not None:
            return Result(_watch(fetch_status, listener, every=every, everything=everything))
        status = fetch_status()

    is_terminal = bool(listener.out and listener.out.isatty())
    text = _format_status(status, everything=everything, is_terminal=is_terminal)
    errors = [sentence(finding.text) for finding in health.findings(status) if finding.is_error]
    return Result(status, text, failed=" ".join(errors))


def _watch(
    fetch_status: Callable[[], Status], listener: Listener, *, every: float, everything: bool
) -> Status:
    """Show a new status every ``every`` seconds until Ctrl-C is pressed, and return the last.

    A terminal is redrawn in place. Anywhere else, each status follows the previous one.
    """
    is_terminal = bool(listener.out and listener.out.isatty())
    can_redraw = listener.is_person and is_terminal and os.environ.get("TERM") != "dumb"
    screen = listener if can_redraw else Listener()  # which draws nothing

    status = fetch_status()
    display = partial(_live_display, everything=everything)
    with suppress(KeyboardInterrupt), screen.live(display) as draw:
        while True:
            draw(status)
            text = _format_status(status, everything=everything, is_terminal=False)
            frame = [] if can_redraw else chain(text, [""])
            listener.show(Result(status, frame))
            time.sleep(every)
            status = fetch_status()

    listener.was_interrupted = True
    return status


def _format_status(
    status: Status, *, everything: bool, is_terminal: bool
) -> Iterator[RenderableType]:
    """Yield the status as text. This is a generator, so that JSON output never pays for it."""
    render = _in_color if is_terminal else _plain_text
    yield render(status, everything=everything)


def _all_lines(status: Status, *, everything: bool) -> list[status_screen.Line]:
    """Return the whole summary, followed by the detailed tables if ``everything`` is true."""
    summary = status_screen.summary(status, has_details=everything)
    return (
        status_screen.separated([summary, *status_details.tables(status)])
        if everything
        else summary
    )


def _plain_text(status: Status, *, everything: bool) -> str:
    lines = _all_lines(status, everything=everything)
    return "\n".join(line.text.replace("\n", " ") for line in lines)


def _in_color(status: Status, *, everything: bool) -> RenderableType:
    """Return the status for a terminal. It is shortened to one screen unless ``everything``."""
    # rich is slow to import, and only a terminal needs it.
    from rich.console import Group  # noqa: PLC0415
    from rich.text import Text  # noqa: PLC0415

    if everything:
        lines = _all_lines(status, everything=True)
    else:
        lines = status_screen.one_screen(status, shutil.get_terminal_size().lines)

    texts = []
    for line in lines:
        text = with_program_name(line.text).replace("\n", " ")
        if everything:
            texts.append(Text(text, line.style))
        else:
            texts.append(Text(text, line.style, no_wrap=True, overflow="ellipsis"))
    return Group(*texts)


@contextmanager
def _live_display(_out: TextIO, *, everything: bool) -> Iterator[Callable[[Status], None]]:
    """Yield a function that redraws the status in place."""
    from rich.live import Live  # noqa: PLC0415 - slow to import

    from faultline_common.reporting.console import EscapingConsole  # noqa: PLC0415

    # rich's stand-in for standard output would hide the terminal's encoding.
    with Live(console=EscapingConsole(), auto_refresh=False, redirect_stdout=False) as live:
        yield lambda status: live.update(_in_color(status, everything=everything), refresh=True)
