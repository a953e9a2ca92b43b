"""Show a job's progress as a live bar, or as periodic lines if the output is redirected."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import TextIO

from cgroups.common.wording import plural
from faultline.jobs.progress.job_progress import Progress
from faultline.jobs.progress.job_state import format_wait, silent_steps
from provision.reporting.formats import format_duration, format_size
from provision.reporting.output import folded, with_program_name
from wc.core.replies import COUNTING_PHASES

#: The interval between progress lines when the output is not a terminal.
LINE_SECONDS = 5.0
#: The maximum width of a line when the output is not a terminal, in columns.
PIPED_WIDTH = 100
#: The limits on the bar's width, in columns. It shrinks to leave room for the text.
SHORTEST_BAR, LONGEST_BAR = 5, 30


def line(progress: Progress) -> str:
    """Format a progress line with the phase, splits, bytes, throughput and time remaining."""
    rate = progress.rate
    left = (progress.bytes - progress.counted) / rate if rate else 0.0
    state = progress.state
    parts = [
        f"{state.state if state else progress.phase}: {progress.settled:,}/"
        f"{plural(progress.splits, 'split')}",
        f"{format_size(progress.counted)} of {format_size(progress.bytes)}",
    ]
    if rate:
        parts.append(f"{format_size(rate)}/s")
    if left > 0 and not state and progress.phase in COUNTING_PHASES:
        parts.append(f"about {format_duration(left)} left")
    return ", ".join(parts)


def notes(progress: Progress) -> list[str]:
    """Return what is holding up the job, to be shown below the progress line.

    An unreachable host's error is left to `fab status`. It usually says how to bring the host back,
    which the job may not need.
    """
    state, errors = progress.state, progress.errors
    if state and state.waits_for:
        errors = state.silent
        waits = [format_wait(step) for step in state.waits_for if step not in silent_steps(errors)]
    else:
        known = {f"replica {host}" for host in errors}
        waits = [
            f"{what}: {why}" for what, why in progress.wait_reasons.items() if what not in known
        ]
    return [*(f"{host} is unreachable (run `fab status` for details)" for host in errors), *waits]


def indented(texts: Iterable[str], width: int = PIPED_WIDTH) -> list[str]:
    """Indent notes, and wrap them to ``width`` columns."""
    return [folded(f"  {with_program_name(' '.join(text.split()))}", width) for text in texts]


class _Lines:
    """Prints a progress line at the start of each phase, and then every LINE_SECONDS.

    The notes below the line are only repeated if they have changed.
    """

    def __init__(self, out: TextIO) -> None:
        self._out = out
        self._last_line = ("", 0.0)
        self._notes: list[str] = []

    def __call__(self, progress: Progress) -> None:
        if progress.phase == "waiting":  # no host has responded yet
            return
        phase, printed = self._last_line
        if progress.phase != phase or time.monotonic() - printed > LINE_SECONDS:
            self._last_line = (progress.phase, time.monotonic())
            earlier, self._notes = self._notes, indented(notes(progress))
            changed = self._notes if self._notes != earlier else []
            print(line(progress), *changed, sep="\n", file=self._out, flush=True)


@contextmanager
def reporter(out: TextIO) -> Iterator[Callable[[Progress], None]]:
    """Yield a function that shows a job's progress, as a bar on a terminal or as plain lines."""
    if not out.isatty():
        yield _Lines(out)
        return
    # These modules are slow to import and only needed on a terminal.
    from rich.console import Console, Group  # noqa: PLC0415
    from rich.live import Live  # noqa: PLC0415
    from rich.progress_bar import ProgressBar  # noqa: PLC0415
    from rich.table import Table  # noqa: PLC0415
    from rich.text import Text  # noqa: PLC0415

    with Live(console=Console(file=out), refresh_per_second=10) as live:

        def show(progress: Progress) -> None:
            text, width, row = line(progress), live.console.width, Table.grid(padding=(0, 1))
            room = max(SHORTEST_BAR, min(LONGEST_BAR, width - len(text) - 1))
            row.add_row(ProgressBar(max(1, progress.bytes), progress.counted, room), Text(text))
            live.update(Group(row, *map(Text, indented(notes(progress), width))))

        yield show
