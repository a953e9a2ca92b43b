"""Show a job's progress as a live bar, or as periodic lines if the output is redirected."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TextIO

from faultline.jobs.progress.job_progress import Progress
from faultline.jobs.state.job_state import format_wait
from provision.reporting.formats import format_duration, format_size, plural
from provision.reporting.output import with_program_name

#: The interval between progress lines when the output is not a terminal.
LINE_SECONDS = 5.0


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
    if left > 0 and not state and progress.phase in ("enqueueing", "counting"):
        parts.append(f"about {format_duration(left)} left")
    if state and state.waits_for:
        parts.append(state.waiting)
    else:
        parts += [f"{host} is unreachable: {reason}" for host, reason in progress.errors.items()]
        parts += [f"{subject}: {reason}" for subject, reason in progress.wait_reasons.items()]
    text = ", ".join(part.removesuffix(".") for part in parts)
    return with_program_name("; ".join(text.splitlines()))  # SSH errors can span several lines


def repair_notice(progress: Progress) -> str:
    """Return a reminder if the job is waiting for a manual read repair, or an empty string."""
    state = progress.state
    if state is None or not state.needs_repair:
        return ""
    return with_program_name(format_wait(state.waits_for[0]))


class Lines:
    """Prints a progress line at the start of each phase, and then every LINE_SECONDS."""

    def __init__(self, out: TextIO) -> None:
        self._out = out
        self._last_line = ("", 0.0)

    def __call__(self, progress: Progress) -> None:
        if progress.phase == "waiting":  # no host has responded yet
            return
        phase, printed = self._last_line
        if progress.phase != phase or time.monotonic() - printed > LINE_SECONDS:
            self._last_line = (progress.phase, time.monotonic())
            print(line(progress), file=self._out, flush=True)


@contextmanager
def reporter(out: TextIO) -> Iterator[Callable[[Progress], None]]:
    """Yield a function that shows a job's progress, as a bar on a terminal or as plain lines."""
    if not out.isatty():
        yield Lines(out)
        return
    # These modules are slow to import and only needed on a terminal.
    from rich.console import Console  # noqa: PLC0415
    from rich.progress import BarColumn, TextColumn  # noqa: PLC0415
    from rich.progress import Progress as Bar  # noqa: PLC0415

    columns = BarColumn(30), TextColumn("{task.description}", markup=False)
    with Bar(*columns, console=Console(file=out)) as bar:
        task, shown = bar.add_task("", total=None), ""

        def show(progress: Progress) -> None:
            nonlocal shown
            if (text := repair_notice(progress)) and text != shown:  # too long to fit in the bar
                bar.console.print(shown := text, markup=False, highlight=False)
            total = max(1, progress.bytes)
            bar.update(task, total=total, completed=progress.counted, description=line(progress))

        yield show
