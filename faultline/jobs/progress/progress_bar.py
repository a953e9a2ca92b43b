"""The progress of a job: a live bar on a terminal, and a line every few seconds elsewhere."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TextIO

from faultline.jobs.progress.job_progress import Progress
from faultline.jobs.state.job_state import format_wait
from provision.reporting.formats import format_duration, format_size, plural
from provision.reporting.output import with_program_name

#: Seconds between two lines of one phase where the output is not a terminal.
LINE_SECONDS = 5.0


def line(progress: Progress) -> str:
    """Return one line of progress: phase, splits, bytes, rate, time left."""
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
    if left > 0 and not state and progress.phase in ("enqueueing", "counting"):
        parts.append(f"about {format_duration(left)} left")
    if state and state.waits_for:
        parts.append(state.waiting)
    else:
        parts += [f"{host} is unreachable: {reason}" for host, reason in progress.errors.items()]
        parts += [f"{subject}: {reason}" for subject, reason in progress.wait_reasons.items()]
    return with_program_name(", ".join(part.removesuffix(".") for part in parts))


def repair_notice(progress: Progress) -> str:
    """Return a line that names the command for which a job with manual repair waits, or ""."""
    state = progress.state
    if state is None or not state.needs_repair:
        return ""
    return with_program_name(format_wait(state.waits_for[0]))


class Lines:
    """Prints a line of progress when a phase begins, and then every LINE_SECONDS."""

    def __init__(self, out: TextIO) -> None:
        self._out = out
        self._last_line = ("", 0.0)

    def __call__(self, progress: Progress) -> None:
        if progress.phase == "waiting":  # no host has answered yet
            return
        phase, printed = self._last_line
        if progress.phase != phase or time.monotonic() - printed > LINE_SECONDS:
            self._last_line = (progress.phase, time.monotonic())
            print(line(progress), file=self._out, flush=True)


@contextmanager
def reporter(out: TextIO) -> Iterator[Callable[[Progress], None]]:
    """Yield a function that shows the progress of one job: a bar on a terminal, else lines."""
    if not out.isatty():
        yield Lines(out)
        return
    # Only a terminal needs these modules, which take long to import.
    from rich.console import Console  # noqa: PLC0415
    from rich.progress import BarColumn, TextColumn  # noqa: PLC0415
    from rich.progress import Progress as Bar  # noqa: PLC0415

    columns = BarColumn(30), TextColumn("{task.description}", markup=False)
    with Bar(*columns, console=Console(file=out)) as bar:
        task, told = bar.add_task("", total=None), ""

        def show(progress: Progress) -> None:
            nonlocal told
            if (text := repair_notice(progress)) and text != told:  # the bar would cut it short
                bar.console.print(told := text, markup=False, highlight=False)
            total = max(1, progress.bytes)
            bar.update(task, total=total, completed=progress.counted, description=line(progress))

        yield show
