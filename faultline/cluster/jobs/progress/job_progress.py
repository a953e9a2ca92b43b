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
from typing import Literal, NamedTuple, TextIO, get_args

from faultline.cluster.jobs.progress import pending_steps
from faultline.cluster.jobs.progress.job_state import JobState, ask, format_wait, job_state
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline_common.reporting.exit_codes import CommandError
from faultline_common.reporting.formats import format_duration, format_size
from faultline_common.reporting.output import folded, with_program_name
from faultline_common.waiting import Deadline
from faultline_common.wording import plural
from provision.connect.hosts import split_results
from provision.inventory.schema import Host
from wc.host import pacing
from wc.jobs.spec import JobSpec
from wc.protocol.replies import COUNTING_PHASES, HostProgress, Outcome, Phase
from wc.requests.job_requests import ReadProgress, WatchJob

#: The interval between attempts to connect to a host, in seconds.
RETRY_SECONDS = 1.0
#: The interval between progress reports, in seconds.
REPORT_SECONDS = 0.1
#: When a job makes no progress for this many seconds, its full state is polled at this interval.
STATE_SECONDS = 3.0
#: How long to wait for an unreachable origin after all other origins have finished, in seconds.
LAST_SECONDS = 10.0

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


class Position(NamedTuple):
    """How far a job has come. This changes whenever the job advances."""

    phase: Phase
    settled_splits: int
    counted_bytes: int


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
        """The number of splits that have been counted or have failed."""
        return self._sum("applied") + self._sum("dead")

    @property
    def bytes(self) -> int:
        return self._sum("bytes")

    @property
    def counted(self) -> int:
        """The number of bytes that have been counted."""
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
        """The phase of the slowest reachable origin, or "unreachable" if there is none."""
        phases = {origin["phase"] for origin in self.origins.values()}
        if phases == {"unreachable"}:
            return "unreachable"

        # An unreachable origin's splits may remain after the others have finished their own.
        if "unreachable" in phases and self.settled < self.splits:
            phases.add("counting")
        phases.discard("unreachable")

        phase_order = get_args(Phase)
        return min(phases, key=phase_order.index, default="waiting")

    @property
    def position(self) -> Position:
        return Position(self.phase, self.settled, self.counted)

    @property
    def errors(self) -> dict[str, str]:
        """The error message for each host that is unreachable or cannot reach its Redis."""
        return {name: origin["error"] for name, origin in self.origins.items() if "error" in origin}

    @property
    def wait_reasons(self) -> dict[str, str]:
        """The reasons why drivers and workers are blocked, keyed by process or replica."""
        troubles = {
            name: origin.get("troubles", {})
            for name, origin in self.origins.items()
            if "outcome" not in origin
        }
        return pending_steps.merge_wait_reasons(troubles)

    @property
    def outcomes(self) -> dict[str, Outcome]:
        """The outcome of each host that has finished the job."""
        return {
            name: origin["outcome"] for name, origin in self.origins.items() if "outcome" in origin
        }

    @property
    def complete(self) -> bool:
        return all(outcome["complete"] for outcome in self.outcomes.values())

    @property
    def dead(self) -> dict[str, str]:
        """The error for each failed split. Several origins may report the same split."""
        errors = {}
        for outcome in self.outcomes.values():
            for split, failure in outcome["dead"].items():
                errors[split] = failure["error"]
        return errors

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
        away = set(self.lost_contact)
        for outcome in self.outcomes.values():
            away.update(outcome["away"])
        return sorted(away - self.outcomes.keys())

    @property
    def unreachable(self) -> set[str]:
        """The hosts that are unreachable and have not reported finishing the job."""
        unreachable = {
            name for name, origin in self.origins.items() if origin["phase"] == "unreachable"
        }
        return unreachable - self.outcomes.keys()

    @property
    def ended(self) -> bool:
        """True if the job has finished on every host.

        An unreachable host is ignored if the other hosts have finished without it.
        """
        finished = self.outcomes.keys()
        left_behind = self.unreachable & set(self.away)
        return (finished | left_behind) == self.origins.keys()

    @property
    def only_unreachable_remain(self) -> bool:
        """True if some host has finished the job, and every other host has too or is unreachable.

        One outcome is enough to know that the job is over, because a host only finishes when every
        origin's splits are settled.
        """
        finished = self.outcomes.keys()
        if not finished:
            return False
        return (finished | self.unreachable) == self.origins.keys()


def follow(
    cluster: JobHosts, spec: JobSpec, report: Callable[[Progress], None], *, is_new: bool = True
) -> Progress:
    """Report progress until the job has finished on every reachable host.

    Set ``is_new`` if the job has just started, so that the throughput includes all counted bytes.
    An unreachable host does not hold up the job, because other hosts take over its splits. Ctrl-C
    stops watching but leaves the job running.

    Raises JobDeleted if the job is deleted before it finishes.
    """
    progress = _JobFollower(cluster, spec, is_new=is_new).run(report)
    _fill_in_unreachable(cluster, spec, progress)
    report(progress)
    return progress


class _JobFollower:
    """Keeps a job's Progress up to date, using one thread for each origin."""

    def __init__(self, cluster: JobHosts, spec: JobSpec, *, is_new: bool) -> None:
        self._cluster = cluster
        self._spec = spec
        self._hosts = cluster.origins(spec)

        self._progress = Progress(counted_before=0 if is_new else None)
        host_names = {host.name for host in self._hosts}
        for origin in spec.origins:
            phase: Phase = "waiting" if origin in host_names else "unreachable"
            self._progress.origins[origin] = {"phase": phase}

        self._started_at = time.monotonic()
        self._position = self._progress.position
        self._advanced_at = self._started_at
        #: When to give up on the unreachable origins, if the others have finished.
        self._give_up = Deadline(LAST_SECONDS)
        #: For each origin, the earliest time at which to ask the other hosts for its figures.
        self._ask_others_at = dict.fromkeys(host_names, self._started_at)

        self._stop = threading.Event()
        #: Wakes up the main loop, so that it notices the end of the job at once.
        self._thread_finished = threading.Event()

    def run(self, report: Callable[[Progress], None]) -> Progress:
        """Report progress until the job ends. Raises JobDeleted if it is deleted first."""
        threads = self._start_threads()
        try:
            while self._is_running(threads):
                self._update_clock()
                self._note_any_advance()
                report(self._progress)
                self._give_up_on_lost_origins()

                self._thread_finished.wait(REPORT_SECONDS)
                self._thread_finished.clear()
        finally:
            self._stop.set()

        if self._progress.deleted:
            name = self._spec.name
            raise JobDeleted(f"Job {name} was deleted by `fab delete-job` or `fab cancel-job`.")

        self._progress.state = None
        self._progress.seconds = time.monotonic() - self._started_at
        return self._progress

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

    def _is_running(self, origin_threads: Iterable[threading.Thread]) -> bool:
        if not any(thread.is_alive() for thread in origin_threads):
            return False
        return not self._progress.ended and not self._progress.deleted

    def _update_clock(self) -> None:
        """Update the elapsed time, from which the throughput is computed."""
        progress = self._progress
        progress.seconds = time.monotonic() - self._started_at

        # If the job was already running, measure from the moment when every origin has responded.
        if progress.counted_before is None and progress.phase != "waiting":
            progress.counted_before = progress.counted
            self._started_at = time.monotonic()

    def _note_any_advance(self) -> None:
        """If the job has advanced, remember when, and discard the explanation for its stall."""
        position = self._progress.position
        if position != self._position:
            self._position = position
            self._advanced_at = time.monotonic()
            self._progress.state = None

    def _give_up_on_lost_origins(self) -> None:
        """Stop waiting for unreachable origins, LAST_SECONDS after the others have finished."""
        if not self._progress.only_unreachable_remain:
            self._give_up = Deadline(LAST_SECONDS)
        elif self._give_up.has_passed:
            self._progress.lost_contact = sorted(self._progress.unreachable)

    def _explain_stalls(self) -> None:
        """Whenever the job has stalled, fetch its full state, which says what it is waiting for."""
        name = self._spec.name
        for _ in pacing.ticks(STATE_SECONDS, self._stop):
            last_advance = self._advanced_at
            is_stalled = time.monotonic() - last_advance >= STATE_SECONDS
            if not is_stalled:
                continue

            state = job_state(name, ask(self._cluster, name))
            # Another thread may have seen the job advance while the hosts were being asked.
            is_still_stalled = self._advanced_at == last_advance
            if is_still_stalled:
                self._progress.state = state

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
            if update["phase"] == "deleted":
                self._progress.deleted = True
                return True

            self._apply_update(host.name, update)
            if update["phase"] == "done":
                with suppress(HostError):  # let the request end, so that its process is reused
                    next(updates, None)
                return True

            if self._stop.is_set():
                return True
        return False

    def _apply_update(self, origin: str, update: HostProgress) -> None:
        self._progress.first_phases.setdefault(origin, update["phase"])

        # Updates contain no numbers while Redis is down, so keep the previous values.
        merged = self._progress.origins[origin] | update
        if "error" not in update:
            merged.pop("error", None)
        self._progress.origins[origin] = merged

    def _mark_unreachable(self, host: Host, error: HostError) -> None:
        """Record a host's error, along with any figures that the other hosts have for it."""
        figures = self._ask_others_if_due(host.name)
        if self._stop.is_set():  # `follow` may already have stored the final figures.
            return
        self._progress.origins[host.name] |= figures | {"error": error.reason, "troubles": {}}

    def _ask_others_if_due(self, origin: str) -> HostProgress:
        """Return an unreachable origin's progress, without figures if it is too soon to ask."""
        asked_at = time.monotonic()
        if asked_at < self._ask_others_at[origin]:
            return HostProgress(phase="unreachable")

        figures = _ask_others(self._cluster, self._spec, self._progress, origin)

        # A large manifest takes seconds to read, so ask less often if the answer was slow.
        seconds_taken = time.monotonic() - asked_at
        self._ask_others_at[origin] = asked_at + pacing.BACKOFF_FACTOR * seconds_taken
        return figures


def current_progress(cluster: JobHosts, spec: JobSpec) -> Progress:
    """Return the current progress of a job, without following it."""

    def first_update(host: Host) -> HostProgress:
        return next(cluster.follow(host, WatchJob(job=spec.name)))

    updates, _ = split_results(cluster.on_all(first_update, cluster.origins(spec)))

    progress = Progress()
    for origin in spec.origins:
        progress.origins[origin] = updates.get(origin, {"phase": "unreachable"})
    _fill_in_unreachable(cluster, spec, progress)
    return progress


def _fill_in_unreachable(cluster: JobHosts, spec: JobSpec, progress: Progress) -> None:
    """Update the figures of the unreachable hosts, so that the totals cover the whole job."""
    for origin in progress.unreachable:
        progress.origins[origin] |= _ask_others(cluster, spec, progress, origin)


def _ask_others(cluster: JobHosts, spec: JobSpec, progress: Progress, origin: str) -> HostProgress:
    """Return an unreachable host's progress, with the figures from any replica that has them."""
    for host in cluster.origins(spec):
        if host.name == origin or host.name in progress.unreachable:
            continue
        with suppress(HostError):
            figures = cluster.call(host, ReadProgress(job=spec.name, origin=origin))
            return figures | {"phase": "unreachable"}
    return {"phase": "unreachable"}


# Showing the progress.


def progress_line(progress: Progress) -> str:
    """Format a progress line with the phase, splits, bytes, throughput and time remaining."""
    stall = progress.state  # None while the job is advancing
    phase = progress.phase if stall is None else stall.state
    is_counting = stall is None and phase in COUNTING_PHASES

    parts = [
        f"{phase}: {progress.settled:,}/{plural(progress.splits, 'split')}",
        f"{format_size(progress.counted)} of {format_size(progress.bytes)}",
    ]

    if rate := progress.rate:
        parts.append(f"{format_size(rate)}/s")
        seconds_left = (progress.bytes - progress.counted) / rate
        if is_counting and seconds_left > 0:
            parts.append(f"about {format_duration(seconds_left)} left")
    return ", ".join(parts)


def progress_notes(progress: Progress) -> list[str]:
    """Return what is holding up the job, to be shown below the progress line."""
    stall = progress.state  # None while the job is advancing
    if stall is not None and stall.waits_for:
        return _notes_from_state(stall)
    return _notes_from_updates(progress)


def _notes_from_state(state: JobState) -> list[str]:
    """List the unreachable hosts, followed by the other steps that a stalled job is waiting for."""
    notes = [_unreachable_note(host) for host in state.silent]
    already_noted = pending_steps.to_respond(state.silent)
    for step in state.waits_for:
        if step not in already_noted:
            notes.append(format_wait(step))
    return notes


def _notes_from_updates(progress: Progress) -> list[str]:
    """List the unreachable hosts, followed by the other problems that the origins have reported."""
    unreachable = progress.errors
    notes = [_unreachable_note(host) for host in unreachable]
    already_noted = [f"replica {host}" for host in unreachable]
    for subject, reason in progress.wait_reasons.items():
        if subject not in already_noted:
            notes.append(f"{subject}: {reason}")
    return notes


def _unreachable_note(host: str) -> str:
    # The host's error is left to `fab status`. It usually says how to bring the host back, which
    # the job may not need.
    return f"{host} is unreachable (run `fab status` for details)"


def indented(notes: Iterable[str], width: int = PIPED_WIDTH) -> list[str]:
    """Indent notes, and wrap them to ``width`` columns."""
    single_lines = [" ".join(note.split()) for note in notes]
    return [folded(f"  {with_program_name(line)}", width) for line in single_lines]


class _LinePrinter:
    """Prints a progress line when a phase starts, and then every LINE_SECONDS."""

    def __init__(self, out: TextIO) -> None:
        self._out = out
        self._phase = ""
        self._printed_at = 0.0
        self._notes: list[str] = []

    def show(self, progress: Progress) -> None:
        phase = progress.phase
        if phase == "waiting":  # no host has responded yet
            return

        is_due = time.monotonic() - self._printed_at > LINE_SECONDS
        if phase == self._phase and not is_due:
            return
        self._phase = phase
        self._printed_at = time.monotonic()

        lines = [progress_line(progress)]
        notes = indented(progress_notes(progress))
        if notes != self._notes:  # do not repeat the same notes
            lines += notes
        self._notes = notes
        print(*lines, sep="\n", file=self._out, flush=True)


@contextmanager
def progress_bar(out: TextIO) -> Iterator[Callable[[Progress], None]]:
    """Yield a function that shows a job's progress, as a bar on a terminal or as plain lines."""
    if not out.isatty():
        yield _LinePrinter(out).show
        return

    # These modules are slow to import and only needed on a terminal.
    from rich.console import Console, Group  # noqa: PLC0415
    from rich.live import Live  # noqa: PLC0415
    from rich.progress_bar import ProgressBar  # noqa: PLC0415
    from rich.table import Table  # noqa: PLC0415
    from rich.text import Text  # noqa: PLC0415

    with Live(console=Console(file=out), refresh_per_second=10) as live:

        def show(progress: Progress) -> None:
            line = progress_line(progress)
            width = live.console.width
            room = width - len(line) - 1  # a space separates the bar from the text
            bar_width = max(SHORTEST_BAR, min(LONGEST_BAR, room))
            bar = ProgressBar(
                total=max(1, progress.bytes), completed=progress.counted, width=bar_width
            )

            row = Table.grid(padding=(0, 1))
            row.add_row(bar, Text(line))
            notes = [Text(note) for note in indented(progress_notes(progress), width)]
            live.update(Group(row, *notes))

        yield show
