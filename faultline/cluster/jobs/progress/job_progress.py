"""Follow a job's progress on all of its hosts until it finishes, and show it to the user.

Each host is watched by a separate thread. If a host stops responding, it is shown as unreachable
and the thread keeps retrying. Meanwhile, the other hosts report on its splits. The job runs whether
or not anyone is watching.

Progress is shown as a live bar, or as periodic lines if the output is redirected.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from itertools import islice
from typing import TextIO, get_args

from faultline.cluster.jobs.progress.explanations import obstacles
from faultline.cluster.jobs.progress.job_queries import ask, diagnose, job_state
from faultline.cluster.jobs.progress.job_state import JobState, final_state, merge_troubles
from faultline.cluster.jobs.progress.saving import require_saved, unsaved_error
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline_common.reporting.exit_codes import CommandError
from faultline_common.reporting.formats import format_duration, format_list, format_size
from faultline_common.reporting.output import folded, print_text, with_program_name
from faultline_common.waiting import Deadline
from faultline_common.wording import plural
from provision.connect.hosts import split_results
from provision.inventory.schema import Host
from wc.host import pacing
from wc.jobs.spec import JobSpec
from wc.protocol.job_progress import COUNTING_PHASES, HostProgress, Phase, StreamFacts
from wc.requests.job_requests import ReadProgress, WatchJob

#: The interval between attempts to connect to a host, in seconds.
RETRY_SECONDS = 1.0
#: The interval between progress reports, in seconds.
REPORT_SECONDS = 0.1
#: When a job makes no progress for this many seconds, its full state is polled at this interval.
STATE_SECONDS = 3.0
#: How long to wait for an unreachable origin after all other origins have finished, in seconds.
LAST_SECONDS = 10.0
#: How long to wait for a stalled job while the disks of all its hosts are full, in seconds.
FULL_SECONDS = 10.0

#: The interval between progress lines when the output is not a terminal.
LINE_SECONDS = 5.0
#: The maximum width of a line when the output is not a terminal, in columns.
PIPED_WIDTH = 100
#: The limits on the bar's width, in columns. It shrinks to leave room for the text.
SHORTEST_BAR = 5
LONGEST_BAR = 30


class JobDeleted(CommandError):
    """The job was deleted while the controller was following it."""

    kind = "job"


def from_drivers(spec: JobSpec, updates: Mapping[str, HostProgress]) -> JobState:
    """Compute a job's state from the latest update about each origin."""
    outcomes = {name: update.outcome for name, update in updates.items() if update.outcome}
    running = {name: update for name, update in updates.items() if not update.outcome}
    silent = {
        name: update.error or "no answer"
        for name, update in running.items()
        if update.phase == "unreachable"
    }
    troubles = merge_troubles({name: update.troubles for name, update in running.items()}, silent)

    stream = None
    if spec.stream:
        schedule = spec.stream.schedule
        passed = time.time() - schedule.begins
        stream = StreamFacts(passed=passed, seconds=schedule.seconds, stopped=False)

    job = JobState(spec.name, "unreachable", updates, outcomes, silent, troubles, stream)

    # One outcome means that the job is over, because it covers the splits of every origin.
    phases = {update.phase for update in running.values()} - {"unreachable"}
    if not phases:
        return replace(job, state=final_state(job)) if outcomes else job

    # An unreachable origin's splits may remain after the others have finished their own.
    if silent and job.settled < job.known_splits:
        phases.add("counting")
    return replace(job, state=min(phases, key=get_args(Phase).index))


def follow(cluster: JobHosts, spec: JobSpec, report: Callable[[JobState], None]) -> JobState:
    """Report a job's state until the job has finished on every reachable host, and is saved.

    An unreachable host does not hold up the job, because other hosts take over its splits. Ctrl-C
    stops watching but leaves the job running.

    Raises JobDeleted if the job is deleted before it finishes, and IncompleteJobError if no host
    can save its result.
    """
    job = _including_unreachable(cluster, spec, _JobFollower(cluster, spec).run(report))
    job = require_saved(cluster, job)
    report(job)
    return job


def current_progress(cluster: JobHosts, spec: JobSpec) -> JobState:
    """Return a job's state according to its drivers, without following it."""

    def first_update(host: Host) -> HostProgress:
        return next(cluster.follow(host, WatchJob(job=spec.name)))

    replies, _ = split_results(cluster.on_all(first_update, cluster.origins(spec)))
    updates = {origin: HostProgress(phase="unreachable") for origin in spec.origins}
    return _including_unreachable(cluster, spec, updates | replies)


def _including_unreachable(
    cluster: JobHosts, spec: JobSpec, updates: dict[str, HostProgress]
) -> JobState:
    """Like `from_drivers`, but ask the other hosts for the figures of the unreachable ones."""
    if not cluster.origins(spec):  # All of the job's drivers have left the cluster.
        return job_state(spec.name, ask(cluster, spec.name)) or from_drivers(spec, updates)

    for origin in from_drivers(spec, updates).silent:
        updates[origin] = _ask_others(cluster, spec, updates, origin)
    return from_drivers(spec, updates)


def _ask_others(
    cluster: JobHosts, spec: JobSpec, updates: Mapping[str, HostProgress], origin: str
) -> HostProgress:
    """Return an unreachable host's progress, with the figures from any replica that has them."""
    last_known = updates[origin]
    for host in cluster.origins(spec):
        if updates[host.name].phase == "unreachable":
            continue
        with suppress(HostError):
            progress = cluster.call(host, ReadProgress(job=spec.name, origin=origin))
            progress.fill_in(last_known)
            progress.phase = "unreachable"
            progress.error = last_known.error
            progress.troubles = last_known.troubles
            return progress
    return last_known


class _JobFollower:
    """Collects the updates from a job's drivers, using one thread for each origin."""

    def __init__(self, cluster: JobHosts, spec: JobSpec) -> None:
        self._cluster = cluster
        self._spec = spec
        self._hosts = cluster.origins(spec)

        host_names = {host.name for host in self._hosts}
        self._updates = {
            origin: HostProgress(phase="waiting" if origin in host_names else "unreachable")
            for origin in spec.origins
        }
        self._is_deleted = False
        self._advanced_at = time.monotonic()
        #: The job's state according to the replicas, which is only set while the job is stalled.
        self._stalled: JobState | None = None
        #: For each origin, the earliest time at which to ask the other hosts for its figures.
        self._ask_others_at = dict.fromkeys(host_names, self._advanced_at)

        self._stop = threading.Event()
        #: Wakes up the main loop, so that it notices the end of the job at once.
        self._thread_finished = threading.Event()

    def run(self, report: Callable[[JobState], None]) -> dict[str, HostProgress]:
        """Report the job's state until it ends, and return the last update about each origin."""
        threads = self._start_threads()
        try:
            updates = self._report_until_ended(report, threads)
        finally:
            self._stop.set()

        if self._is_deleted:
            name = self._spec.name
            raise JobDeleted(f"Job {name} was deleted by `fab delete-job` or `fab cancel-job`.")
        return updates

    def _report_until_ended(
        self, report: Callable[[JobState], None], threads: list[threading.Thread]
    ) -> dict[str, HostProgress]:
        last_position = None
        give_up = Deadline(LAST_SECONDS)
        while any(thread.is_alive() for thread in threads) and not self._is_deleted:
            updates = dict(self._updates)  # the threads keep changing the original
            job = from_drivers(self._spec, updates)
            position = (job.state, job.settled, job.counted_bytes)
            if position != last_position:
                last_position = position
                self._advanced_at = time.monotonic()
                self._stalled = None

            # Give an unreachable host time to confirm the end, unless the job finished without it.
            left_behind = {host for outcome in job.outcomes.values() for host in outcome.away}
            if not job.ended:
                self._require_disk_space(updates)
                give_up = Deadline(LAST_SECONDS)
                stalled = self._stalled
                report(replace(stalled, origins=job.origins) if stalled else job)
            elif give_up.has_passed or job.silent.keys() <= left_behind:
                return updates

            self._thread_finished.wait(REPORT_SECONDS)
            self._thread_finished.clear()
        return dict(self._updates)

    def _require_disk_space(self, updates: Mapping[str, HostProgress]) -> None:
        """Raise IncompleteJobError if the job is stalled, and every reachable host's disk is full.

        Such hosts cannot even record that they have failed to save the result.
        """
        if time.monotonic() - self._advanced_at < FULL_SECONDS:
            return

        full = [host for host, update in updates.items() if update.is_disk_full]
        others = [update for host, update in updates.items() if host not in full]
        if full and all(update.phase == "unreachable" for update in others):
            raise unsaved_error(self._spec.name, f"The disk is full on {format_list(full)}.")

    def _start_threads(self) -> list[threading.Thread]:
        """Start all background threads, and return those that follow an origin."""
        origin_threads = []
        for host in self._hosts:
            name = f"follow-{host.name}"
            thread = threading.Thread(
                target=self._follow_origin, args=[host], name=name, daemon=True
            )
            thread.start()
            origin_threads.append(thread)

        threading.Thread(target=self._explain_stalls, name="ask-state", daemon=True).start()
        return origin_threads

    def _explain_stalls(self) -> None:
        """Whenever the job has stalled, fetch its full state, which says what it is waiting for."""
        name = self._spec.name
        for _ in pacing.ticks(STATE_SECONDS, self._stop):
            last_advance = self._advanced_at
            is_stalled = time.monotonic() - last_advance >= STATE_SECONDS
            if not is_stalled:
                continue

            state = diagnose(self._cluster, name, ask(self._cluster, name))
            # Another thread may have seen the job advance while the hosts were being asked.
            is_still_stalled = self._advanced_at == last_advance
            if is_still_stalled:
                self._stalled = state

    def _follow_origin(self, host: Host) -> None:
        """Receive a host's progress until its job ends, reconnecting whenever that fails."""
        while not self._stop.is_set():
            try:
                is_done_following = self._receive_updates(host)
                if is_done_following:
                    break
            except HostError as error:
                self._mark_unreachable(host, error)
            self._stop.wait(RETRY_SECONDS)

        self._thread_finished.set()

    def _receive_updates(self, host: Host) -> bool:
        """Apply a host's updates as they arrive, and return True if no more are needed.

        Returns False if the request ends while the job is still running on the host.

        Raises HostError if the host is unreachable or the request fails.
        """
        updates = self._cluster.follow(host, WatchJob(job=self._spec.name))
        for update in updates:
            if update.phase == "deleted":
                self._is_deleted = True
                return True

            self._store(host.name, update)
            if update.phase == "done":
                with suppress(HostError):  # let the request end, so that its process is reused
                    next(updates, None)
                return True

            if self._stop.is_set():
                return True
        return False

    def _store(self, origin: str, update: HostProgress) -> None:
        update.fill_in(self._updates[origin])
        self._updates[origin] = update

    def _mark_unreachable(self, host: Host, error: HostError) -> None:
        """Record a host's error, along with any figures that the other hosts have for it."""
        self._store(host.name, HostProgress(phase="unreachable", error=error.reason))

        asked_at = time.monotonic()
        if asked_at >= self._ask_others_at[host.name]:
            self._store(host.name, _ask_others(self._cluster, self._spec, self._updates, host.name))
            # A large manifest takes seconds to read, so ask less often if the answer was slow.
            seconds_taken = time.monotonic() - asked_at
            self._ask_others_at[host.name] = asked_at + pacing.BACKOFF_FACTOR * seconds_taken


# Showing the progress.


class ProgressLine:
    """Formats a job's progress, with its throughput since the first reading while it counts."""

    def __init__(self) -> None:
        #: The monotonic time of the first reading, and the bytes that had been counted by then.
        self._start: tuple[float, int] | None = None

    def of(self, job: JobState) -> str:
        parts = [
            f"{job.headline}: {job.settled:,}/{plural(job.known_splits, 'split')}",
            f"{format_size(job.counted_bytes)} of {format_size(job.known_bytes)}",
        ]
        if self._start is None and job.state != "waiting":
            self._start = (time.monotonic(), job.counted_bytes)

        # Once the counting is over, only the summary gives a speed.
        is_counting = job.state in COUNTING_PHASES and not job.waits_for
        if self._start and is_counting and job.counted_bytes > self._start[1]:
            started_at, counted_before = self._start
            rate = (job.counted_bytes - counted_before) / (time.monotonic() - started_at)
            parts.append(f"{format_size(rate)}/s")
            if bytes_left := job.known_bytes - job.counted_bytes:
                parts.append(f"about {format_duration(bytes_left / rate)} left")
        return ", ".join(parts)


def progress_notes(job: JobState) -> list[str]:
    """Return what is holding up the job, to be shown below the progress line."""
    # A host's error is left to `fab status`. It usually says how to bring the host back, which the
    # job may not need.
    notes = [f"{host} is unreachable (run `fab status` for details)" for host in job.silent]
    return [*notes, *islice(obstacles(job), 1)]


def indented(notes: Iterable[str], width: int = PIPED_WIDTH) -> list[str]:
    """Indent notes, and wrap them to ``width`` columns."""
    single_lines = [" ".join(note.split()) for note in notes]
    return [folded(f"  {with_program_name(line)}", width) for line in single_lines]


class _LinePrinter:
    """Prints a progress line when a phase starts, and then every LINE_SECONDS."""

    def __init__(self, out: TextIO) -> None:
        self._out = out
        self._line = ProgressLine()
        self._phase = ""
        self._printed_at = 0.0
        self._notes: list[str] = []

    def show(self, job: JobState) -> None:
        if job.state == "waiting":  # no host has responded yet
            return

        is_due = time.monotonic() - self._printed_at > LINE_SECONDS
        if job.state == self._phase and not is_due:
            return
        self._phase = job.state
        self._printed_at = time.monotonic()

        lines = [self._line.of(job)]
        notes = indented(progress_notes(job))
        if notes != self._notes:  # do not repeat the same notes
            lines += notes
        self._notes = notes
        print_text("\n".join(lines), self._out)


@contextmanager
def progress_bar(out: TextIO) -> Iterator[Callable[[JobState], None]]:
    """Yield a function that shows a job's progress, as a bar on a terminal or as plain lines."""
    if not out.isatty():
        yield _LinePrinter(out).show
        return

    # These modules are slow to import and only needed on a terminal.
    from rich.console import Group  # noqa: PLC0415
    from rich.live import Live  # noqa: PLC0415
    from rich.progress_bar import ProgressBar  # noqa: PLC0415
    from rich.table import Table  # noqa: PLC0415
    from rich.text import Text  # noqa: PLC0415

    from faultline_common.reporting.console import EscapingConsole  # noqa: PLC0415

    progress_line = ProgressLine()
    with Live(console=EscapingConsole(out), refresh_per_second=10) as live:

        def show(job: JobState) -> None:
            line = progress_line.of(job)
            width = live.console.width
            room = width - len(line) - 1  # a space separates the bar from the text
            bar_width = max(SHORTEST_BAR, min(LONGEST_BAR, room))
            bar = ProgressBar(
                total=max(1, job.known_bytes), completed=job.counted_bytes, width=bar_width
            )

            row = Table.grid(padding=(0, 1))
            row.add_row(bar, Text(line))
            notes = [Text(note) for note in indented(progress_notes(job), width)]
            live.update(Group(row, *notes))

        yield show
