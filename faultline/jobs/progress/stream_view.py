"""Show a stream's progress as a live display, or as periodic lines if output is redirected.

Each host's driver takes a measurement once per second (see wc/stream/recorder.py).
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, TextIO

from cgroups.common.wording import plural
from faultline.jobs.progress.job_progress import Progress
from faultline.jobs.progress.job_state import format_wait
from faultline.jobs.progress.progress_bar import LINE_SECONDS, PIPED_WIDTH, indented
from faultline.runs.seconds import PERCENTILES, merged, percentile
from faultline.wc_client.job_hosts import JobHosts
from provision.agent.faults.engine import ActiveFault, ListFaults
from provision.connect.hosts import split_results
from provision.reporting.formats import format_size
from provision.reporting.output import folded, with_program_name
from wc.core.flow import pacing
from wc.jobs.spec import JobSpec

#: The interval between checks for active faults, in seconds.
FAULTS_SECONDS = 3.0
#: Backpressure levels, as (minimum fraction of time that sending was blocked, label).
PRESSURE = ((0.5, "high"), (0.1, "low"), (0.0, "none"))
#: Maximum number of faults on the screen.
SHOWN_FAULTS = 3


class StreamView:
    """Tracks and formats a stream's latest measurements."""

    def __init__(self, spec: JobSpec) -> None:
        assert spec.stream  # noqa: S101 - narrows the type
        self._stream = spec.stream
        self._name, self._notice = spec.name, ""
        self._samples: dict[str, list[dict[str, Any]]] = {}
        self.faults: list[tuple[str, ActiveFault]] = []

    def update(self, progress: Progress) -> bool:
        """Store new samples, and return True if there were any."""
        has_new_samples, self._notice = False, ""
        if progress.state and progress.state.needs_repair:  # remind the user to run read-repair
            self._notice = with_program_name(format_wait(progress.state.waits_for[0]))
        for host, origin in progress.origins.items():
            sample, samples = origin.get("sample"), self._samples.setdefault(host, [])
            if sample and (not samples or samples[-1]["at"] < sample["at"]):
                samples.append(sample)
                del samples[:-2]
                has_new_samples = True
        return has_new_samples

    def figures(self) -> dict[str, Any]:
        """Return the current measurements.

        - "in", "out" and "shed": rates in files per second.
        - "lag" and "oldest": the number of files in flight, and the oldest file's age in seconds.
        - "p50" to "max": latency percentiles in milliseconds, or None.
        - "pressure": the fraction of time that sending was blocked.
        - "workers": the number of workers.
        - "memory": the memory used by the largest Redis server, in bytes.
        - "waits": the reason a host is not sending, or an empty string.
        """
        pairs = [samples for samples in self._samples.values() if len(samples) == 2]
        latest = [samples[-1] for samples in self._samples.values() if samples]
        total = merged(sample.get("latency", {}).get("total", {}) for sample in latest)

        def rate(key: str) -> float:
            return float(sum((b[key] - a[key]) / (b["at"] - a["at"]) for a, b in pairs))

        memory = [(sample["redis"] or {}).get("memory", 0) for sample in latest]
        return {
            "in": rate("injected"),
            "out": rate("committed"),
            "shed": rate("shed"),
            "lag": sum(sample["in_flight"] for sample in latest),
            "oldest": max((sample.get("oldest", 0.0) for sample in latest), default=0.0),
            **{name: percentile(total, share) for name, share in PERCENTILES.items()},
            "pressure": min(1.0, rate("waited") / max(1, len(pairs))),
            "workers": sum(len(sample["workers"]) for sample in latest),
            "memory": max(memory, default=0),
            "waits": next((f"{s['host']}: {s['trouble']}" for s in latest if s.get("trouble")), ""),
        }

    def _progress(self) -> str:
        schedule = self._stream.schedule
        passed = time.time() - schedule.begins
        if passed < 0:
            return "starting"
        if not schedule.seconds:
            return f"{passed:.0f} s"
        if passed > schedule.seconds:
            return "all files sent"
        return f"{passed:.0f} s of {schedule.seconds:g} s"

    def line(self) -> str:
        """Format the stream's progress on one line, followed by anything that is holding it up."""
        now = self.figures()
        parts = [f"{now['in']:,.0f}/s in", f"{now['out']:,.0f}/s out"]
        if now["shed"]:
            parts.append(f"{now['shed']:,.0f}/s shed")
        parts.append(f"{now['lag']:,} in flight")
        parts += [f"{name} {in_ms(now[name])}" for name in ("p50", "p99", "max")]
        notes = filter(None, [now["waits"] and f"blocked on {now['waits']}", self._notice])
        text = folded(f"{self._progress()}: {', '.join(parts)}", PIPED_WIDTH)
        return "\n".join([text, *indented(notes)])

    def lines(self) -> list[str]:
        """Format the live display for an 80-column terminal."""
        now = self.figures()
        shed = f"   shed {now['shed']:,.0f}/s" if self._stream.policy == "shed" else ""
        name = next(name for minimum, name in PRESSURE if now["pressure"] >= minimum)
        latency = "  ".join(f"{name} {in_ms(now[name])}" for name in PERCENTILES)
        rows = [
            f"{self._name}: {self._progress()}",
            f"rate      in {now['in']:,.0f}/s   out {now['out']:,.0f}/s{shed}",
            f"lag       {plural(now['lag'], 'file')} in flight, oldest {now['oldest']:.2f} s",
            f"latency   {latency}",
            f"pressure  {name} (files held back {now['pressure']:.0%} of the time)",
            f"cluster   {plural(now['workers'], 'worker')}, Redis {format_size(now['memory'])}",
        ]
        if now["waits"]:
            rows.append(f"blocked   {now['waits']}")
        rows += filter(None, [self._notice])
        for host, fault in self.faults[:SHOWN_FAULTS]:
            target = "" if fault["target"] == fault["id"] else f" {fault['target']}"
            left = f"{fault['seconds_left']:.0f} s left"
            rows.append(f"fault     {host}{target}: {fault['text']}, {left}")
        if more := len(self.faults[SHOWN_FAULTS:]):
            rows.append(f"          and {more} more")
        return rows


def in_ms(value: float | None) -> str:
    return "-" if value is None else f"{value:,.0f} ms" if value >= 10 else f"{value:.1f} ms"


@contextmanager
def reporter(cluster: JobHosts, spec: JobSpec, out: TextIO) -> Iterator[Callable[[Progress], None]]:
    """Yield a function that shows each progress update."""
    view, stop = StreamView(spec), threading.Event()
    if not out.isatty():
        printed = time.monotonic()

        def print_line(progress: Progress) -> None:
            nonlocal printed
            if view.update(progress) and time.monotonic() - printed >= LINE_SECONDS:
                printed = time.monotonic()
                print(view.line(), file=out, flush=True)

        yield print_line
        return
    from rich.console import Console  # noqa: PLC0415 - only needed on a terminal
    from rich.live import Live  # noqa: PLC0415
    from rich.text import Text  # noqa: PLC0415

    def update_faults() -> None:
        for _ in pacing.ticks(FAULTS_SECONDS, stop):
            by_host, _ = split_results(cluster.each(lambda host: cluster.call(host, ListFaults())))
            view.faults = [(host, fault) for host, faults in by_host.items() for fault in faults]

    threading.Thread(target=update_faults, name="faults", daemon=True).start()
    try:
        with Live(console=Console(file=out), refresh_per_second=4) as live:

            def show(progress: Progress) -> None:
                view.update(progress)
                text = "\n".join(view.lines())
                live.update(Text(text, no_wrap=True, overflow="ellipsis"))

            yield show
    finally:
        stop.set()
