"""Follow a job's progress on all of its hosts until it finishes, and show it to the user.

Each host is watched by a separate thread. If a host stops responding, it is shown as unreachable
and the thread keeps retrying. Meanwhile, the other hosts report on its splits. The job runs whether
or not anyone is watching.

Progress is shown as a live bar, or as periodic lines if the output is redirected.
"""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Literal, TextIO, get_args

from faultline.cluster.jobs.progress.job_state import (
    JobState,
    ask,
    format_wait,
    job_state,
    merge_wait_reasons,
    silent_steps,
)
from faultline.cluster.wc_client.job_hosts import Answer, HostError, JobHosts
from faultline_common.reporting.exit_codes import CommandError
from faultline_common.reporting.formats import format_duration, format_size
from faultline_common.reporting.output import folded, with_program_name
from faultline_common.wording import plural
from provision.connect.hosts import split_results
from provision.inventory.schema import Host
from wc.host import pacing
from wc.jobs.spec import JobSpec
from wc.protocol.replies import COUNTING_PHASES, HostProgress, Phase
from wc.requests.job_requests import ReadProgress, WatchJob

#: The intervals between connection attempts and between progress reports, in seconds.
RETRY_SECONDS, REPORT_SECONDS = 1.0, 0.1
#: When a job makes no progress for this many seconds, its full state is polled at this interval.
STATE_SECONDS = 3.0
#: How long to wait for an unreachable origin after all other origins have finished, in seconds.
LAST_SECONDS = 10.0

#: The interval between progress lines when the output is not a terminal.
LINE_SECONDS = 5.0
#: The maximum width of a line when the output is not a terminal, in columns.
PIPED_WIDTH = 100
#: The limits on the bar's width, in columns. It shrinks to leave room for the text.
SHORTEST_BAR, LONGEST_BAR = 5, 30


class JobDeleted(CommandError):
    """The job was deleted while the controller was following it."""

    kind = "job"


@dataclass
class Progress:
    """A job's combined progress on all hosts.

    ``seconds`` is how long the controller has been watching the job.
    """

    origins: dict[str, HostProgress] = field(default_factory=dict)
    seconds: float = 0.0
    lost_contact: list[str] = field(default_factory=list)
    """Origins that became unreachable and never reported completion, although all others did."""
    deleted: bool = False
    """True if a host reports that the job was deleted."""
    counted_before: int | None = 0
    """The bytes already counted when we started watching, or None until all origins respond."""
    state: JobState | None = None
    """The job's full state, which is only set after STATE_SECONDS without progress."""
    first_phases: dict[str, Phase] = field(default_factory=dict)
    """The phase that each origin was in when it first responded."""

    def _sum(self, key: Literal["splits", "bytes", "applied", "dead", "counted"]) -> int:
        return sum(origin.get(key, 0) for origin in self.origins.values())

    @property
    def splits(self) -> int:
        return self._sum("splits")

    @property
    def settled(self) -> int:
        return self._sum("applied") + self._sum("dead")

    @property
    def bytes(self) -> int:
        return self._sum("bytes")

    @property
    def counted(self) -> int:
        return self._sum("counted")

    @property
    def had_ended(self) -> bool:
        """True if the job had already finished on all hosts when we started watching."""
        return all(self.first_phases.get(origin) == "done" for origin in self.origins)

    @property
    def rate(self) -> float:
        """The throughput since we started watching, in bytes per second, or 0.0 if unknown."""
        if self.counted_before is None or not self.seconds:
            return 0.0
        return max(0, self.counted - self.counted_before) / self.seconds

    @property
    def phase(self) -> Phase:
        """The phase of the slowest reachable origin."""
        phases = {origin["phase"] for origin in self.origins.values()}
        if phases > {"unreachable"} and self.settled < self.splits:
            phases.add("counting")  # the other hosts may have finished their own splits
        return min(phases - {"unreachable"} or phases, key=get_args(Phase).index, default="waiting")

    @property
    def figures(self) -> tuple[str, int, int]:
        """The job's phase and progress counters, which change whenever the job advances."""
        return self.phase, self.settled, self.counted

    @property
    def errors(self) -> dict[str, str]:
        """The error message for each host that is unreachable or cannot reach its Redis."""
        return {name: o["error"] for name, o in self.origins.items() if "error" in o}

    @property
    def wait_reasons(self) -> dict[str, str]:
        """The reasons why drivers and workers are blocked, keyed by process or replica."""
        running = {name: o for name, o in self.origins.items() if "outcome" not in o}
        return merge_wait_reasons({name: o.get("troubles", {}) for name, o in running.items()})

    @property
    def outcomes(self) -> dict[str, Answer]:
        return {name: dict(o["outcome"]) for name, o in self.origins.items() if "outcome" in o}

    @property
    def complete(self) -> bool:
        return all(outcome["complete"] for outcome in self.outcomes.values())

    @property
    def dead(self) -> dict[str, str]:
        """The error for each failed split. Several origins may report the same split."""
        return {dot: why["error"] for o in self.outcomes.values() for dot, why in o["dead"].items()}

    @property
    def stats(self) -> Counter[str]:
        """The numbers of takeovers, duplicates and so on, summed over the finished hosts."""
        stats: Counter[str] = Counter()
        for outcome in self.outcomes.values():
            stats.update(outcome["stats"])
        return stats

    def uncounted(self, reason: Literal["shed", "unsent"]) -> int:
        """Return how many files a finished stream dropped, or did not have time to send."""
        return sum(outcome.get(reason, 0) for outcome in self.outcomes.values())

    @property
    def away(self) -> list[str]:
        """The hosts that were unreachable or rejecting writes when the job finished."""
        away = {name for outcome in self.outcomes.values() for name in outcome["away"]}
        return sorted((away | set(self.lost_contact)) - self.outcomes.keys())

    @property
    def unreachable(self) -> set[str]:
        """The hosts that are unreachable and have not reported finishing the job."""
        unreachable = {name for name, o in self.origins.items() if o["phase"] == "unreachable"}
        return unreachable - self.outcomes.keys()

    @property
    def ended(self) -> bool:
        """True if the job has finished on every host.

        An unreachable host is ignored if the other hosts have finished without it.
        """
        return self.outcomes.keys() | (self.unreachable & set(self.away)) == self.origins.keys()


def follow(
    cluster: JobHosts, spec: JobSpec, report: Callable[[Progress], None], *, is_new: bool = True
) -> Progress:
    """Report progress until the job has finished on every reachable host.

    Set ``is_new`` if the job has just started, so that the throughput includes all counted bytes.
    An unreachable host does not hold up the job, because other hosts take over its splits. Ctrl-C
    stops watching but leaves the job running.

    Raises JobDeleted if the job is deleted before it finishes.
    """
    hosts = {host.name: host for host in cluster.origins(spec)}
    progress = Progress(
        {o: {"phase": "waiting" if o in hosts else "unreachable"} for o in spec.origins}
    )
    progress.counted_before = 0 if is_new else None
    started = time.monotonic()
    origins = set(spec.origins)
    stop, ended = threading.Event(), threading.Event()
    figures, changed = progress.figures, started

    def ask_state() -> None:
        for _ in pacing.ticks(STATE_SECONDS, stop):
            if time.monotonic() - (stalled_since := changed) >= STATE_SECONDS:
                state = job_state(spec.name, ask(cluster, spec.name))
                if changed == stalled_since:  # otherwise, the state is already out of date
                    progress.state = state

    def follow_origin(origin: str) -> None:
        _follow_origin(cluster, hosts[origin], spec, progress, stop)
        ended.set()

    threads = [
        threading.Thread(target=follow_origin, args=(o,), name=f"follow-{o}", daemon=True)
        for o in hosts
    ]
    for thread in [*threads, threading.Thread(target=ask_state, name="ask-state", daemon=True)]:
        thread.start()
    try:
        waiting = started
        while any(thread.is_alive() for thread in threads) and not (
            progress.ended or progress.deleted
        ):
            progress.seconds = time.monotonic() - started
            if progress.counted_before is None and progress.phase != "waiting":
                progress.counted_before, started = progress.counted, time.monotonic()
            if progress.figures != figures:
                figures, changed, progress.state = progress.figures, time.monotonic(), None
            report(progress)
            # One outcome is enough, because a host only finishes when every origin's splits are
            # settled.
            if not progress.outcomes or progress.outcomes.keys() | progress.unreachable != origins:
                waiting = time.monotonic()
            elif time.monotonic() > waiting + LAST_SECONDS:
                progress.lost_contact = sorted(progress.unreachable)
            ended.wait(REPORT_SECONDS)
            ended.clear()
    finally:
        stop.set()
    if progress.deleted:
        raise JobDeleted(f"Job {spec.name} was deleted by `fab delete-job` or `fab cancel-job`.")
    progress.state = None
    progress.seconds = time.monotonic() - started
    _fill_in(cluster, spec, progress)
    report(progress)
    return progress


def current_progress(cluster: JobHosts, spec: JobSpec) -> Progress:
    """Return the current progress of a job, without following it."""
    request = WatchJob(job=spec.name)
    answers = cluster.on_all(
        lambda host: next(cluster.follow(host, request)), cluster.origins(spec)
    )
    states, _ = split_results(answers)
    progress = Progress({o: states.get(o, {"phase": "unreachable"}) for o in spec.origins})
    _fill_in(cluster, spec, progress)
    return progress


def _fill_in(cluster: JobHosts, spec: JobSpec, progress: Progress) -> None:
    """Update the figures of the unreachable hosts, so that the totals cover the whole job."""
    for origin in progress.unreachable:
        progress.origins[origin] |= _ask_others(cluster, spec, progress, origin)


def _ask_others(cluster: JobHosts, spec: JobSpec, progress: Progress, origin: str) -> HostProgress:
    """Return an unreachable host's progress, with the figures from any replica that has them."""
    for host in cluster.origins(spec):
        if host.name not in {origin, *progress.unreachable}:
            with suppress(HostError):
                answer = cluster.call(host, ReadProgress(job=spec.name, origin=origin))
                return answer | {"phase": "unreachable"}
    return {"phase": "unreachable"}


def _follow_origin(
    cluster: JobHosts, host: Host, spec: JobSpec, progress: Progress, stop: threading.Event
) -> None:
    origins, ask_at = progress.origins, 0.0
    while not stop.is_set():
        try:
            for update in (updates := cluster.follow(host, WatchJob(job=spec.name))):
                if update["phase"] == "deleted":
                    progress.deleted = True
                    return
                progress.first_phases.setdefault(host.name, update["phase"])
                # Updates contain no numbers while Redis is down, so keep the previous values.
                origins[host.name] = origins[host.name] | update
                if "error" not in update:
                    origins[host.name].pop("error", None)
                if update["phase"] == "done":
                    with suppress(HostError):  # let the request end, so that its process is reused
                        next(updates, None)
                if update["phase"] == "done" or stop.is_set():
                    return
        except HostError as error:
            figures = HostProgress(phase="unreachable")
            if (asked := time.monotonic()) >= ask_at:  # a large manifest takes seconds to read
                figures = _ask_others(cluster, spec, progress, host.name)
                ask_at = asked + pacing.BACKOFF_FACTOR * (time.monotonic() - asked)
            if not stop.is_set():  # otherwise, `follow` may have newer figures
                origins[host.name] |= figures | {"error": error.reason, "troubles": {}}
        stop.wait(RETRY_SECONDS)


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


def _line_printer(out: TextIO) -> Callable[[Progress], None]:
    """Return a function that prints a line when a phase starts, and then every LINE_SECONDS."""
    phase, printed = "", 0.0
    shown: list[str] = []

    def print_line(progress: Progress) -> None:
        nonlocal phase, printed, shown
        if progress.phase == "waiting":  # no host has responded yet
            return
        if progress.phase != phase or time.monotonic() - printed > LINE_SECONDS:
            phase, printed = progress.phase, time.monotonic()
            earlier, shown = shown, indented(notes(progress))
            changed = shown if shown != earlier else []  # do not repeat the same notes
            print(line(progress), *changed, sep="\n", file=out, flush=True)

    return print_line


@contextmanager
def progress_bar(out: TextIO) -> Iterator[Callable[[Progress], None]]:
    """Yield a function that shows a job's progress, as a bar on a terminal or as plain lines."""
    if not out.isatty():
        yield _line_printer(out)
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
