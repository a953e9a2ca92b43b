"""Turn the events of a schedule into steps, and record how each step changes the servers."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, assert_never

from faultline.course.grader.sandbox.search.search_files import AddedFile
from faultline.course.grader.sandbox.search.simulation.redis_protocol import Error
from faultline.course.grader.sandbox.search.simulation.scheduler import current
from faultline.course.grader.sandbox.search.simulation.simulated_processes import Process
from faultline.course.grader.sandbox.search.stories.redis_text import (
    format_commands,
    format_name,
    format_value,
)
from faultline.course.grader.sandbox.search.stories.server_snapshots import (
    Snapshot,
    StoredKey,
    data_version,
)
from faultline.course.grader.sandbox.search.worlds import world_events as events
from faultline.course.grader.sandbox.search.worlds.replicated_world import repair
from faultline.course.grader.sandbox.search.worlds.world import Setup
from faultline.course.grader.sandbox.search.worlds.world_events import Loss
from faultline_common.reporting.formats import format_list

#: What to show in place of a reply that never came.
LOSSES = {
    Loss.REQUEST: "the request is lost",
    Loss.REPLY: "the command runs, but its reply is lost",
    Loss.CONNECTION: "the restart has broken the connection",
}
#: The most characters to quote from a file, and the most keys to name when several expire together.
MAX_QUOTE = 40
MAX_EXPIRED_KEYS = 3
#: A snapshot after each word of a large file would take far too long. Once a server holds this many
#: strings, only the first writes from each line of a process's code are followed by one.
LARGE_SNAPSHOT = 40
FIRST_WRITES = 10
#: How often to show a command of the schedule that keeps getting the same reply.
FIRST_POLLS = 2

ProcessEvent = (
    events.ProcessNoted
    | events.ProcessExited
    | events.ProcessKilled
    | events.ProcessStuck
    | events.WorkerReplaced
    | events.FileAdded
    | events.RepairStarted
)


class WriteSite(NamedTuple):
    """A process, the server that it writes to, and the lines of its code that do so."""

    process: Process
    host: str
    where: tuple[str, ...]


@dataclass(eq=False)
class RecordedStep:
    """A step in a story. One without ``who`` is a remark about the schedule as a whole.

    - ``where``: the submission's lines that took the step, innermost first.
    - ``server``, ``reply``: where a command went, and what came back.
    - ``fault``: the kind of fault that the step suffered or was, if any.
    - ``time``, ``files``: the Unix time, and the files that had been added by then.
    - ``snapshots``: the new contents of each server that changed.
    - ``is_idle``: whether it was only polling for work.
    - ``is_repetition``: whether it was a late iteration of a long loop.
    """

    who: str
    what: str
    where: Sequence[str] = ()
    server: str = ""
    reply: str = ""
    fault: str = ""
    time: float = 0.0
    files: Sequence[AddedFile] = ()
    snapshots: dict[str, Snapshot] = field(default_factory=dict)
    is_idle: bool = False
    is_repetition: bool = False


class StepRecorder:
    """Observes a patient ``world``, and records its ``steps`` until `stop` is called."""

    def __init__(self, setup: Setup) -> None:
        self.world = setup.new_world(is_patient=True, observer=self._observe)
        self.steps: list[RecordedStep] = []
        #: The step that starts the final repair, if there is one.
        self.final_repair: RecordedStep | None = None
        self._is_stopped = False
        self._faults_have_ended = False
        #: Each process's steps since it last changed anything or slept. They may just be polling.
        self._maybe_idle: defaultdict[Process, list[RecordedStep]] = defaultdict(list)
        #: How often each command got each reply, since anything else happened.
        self._polls: Counter[object] = Counter()

        #: The latest snapshot and data version of each host's server.
        self._snapshots: dict[str, Snapshot] = {}
        self._versions: dict[str, object] = {}
        self._writes: Counter[WriteSite] = Counter()
        #: For each server whose snapshot is out of date, the step that last wrote to it.
        self._unrecorded_writes: dict[str, RecordedStep] = {}

    def stop(self) -> None:
        self._catch_up()
        self._is_stopped = True

    def _observe(self, event: events.Event) -> None:
        if self._is_stopped:
            return

        self._record_expiries()
        if isinstance(event, events.TurnEnded):
            self._end_turn(event.process)

        step = _describe(event)
        if not step:
            return

        self._append(step)
        if isinstance(event, events.CommandSent):
            self._follow_command(event, step)
        else:
            self._follow_event(event, step)

    def _end_turn(self, process: Process) -> None:
        for step in self._maybe_idle.pop(process, []):
            step.is_idle = True

        # Otherwise the next process's first command would seem to have made a long loop's writes.
        for host in self._unrecorded_writes:
            self._versions[host] = data_version(self.world.servers[host])

    def _follow_event(self, event: events.Event, step: RecordedStep) -> None:
        """Record the effects of anything other than a command."""
        self._polls.clear()
        match event:
            case events.FaultsEnded():
                self._faults_have_ended = True
            case events.RepairStarted(is_final=True):
                self.final_repair = step
            case events.ProcessNoted(process) | events.ProcessExited(process):
                self._maybe_idle.pop(process, None)  # the commands before it may explain it

        if not current():  # a simulated thread cannot reach the real servers
            for host in self._changed_servers():
                self._take_snapshot(host, step)
            self._catch_up()

    def _follow_command(self, event: events.CommandSent, step: RecordedStep) -> None:
        """Record a command's effects, or that it may only be polling."""
        process = event.process
        write_site = WriteSite(process, step.server, tuple(step.where))
        if not step.fault and self._is_long_loop(write_site):
            step.is_repetition = True
            self._unrecorded_writes[step.server] = step
        elif changed_hosts := self._changed_servers():
            for host in changed_hosts:
                self._take_snapshot(host, step)
            if step.server in changed_hosts:
                self._writes[write_site] += 1

        if not self._faults_have_ended and self._is_repeated_poll(step):
            step.is_repetition = True

        has_effect = step.snapshots or step.is_repetition or isinstance(event.reply, Error)
        if has_effect or process.call or not self._faults_have_ended:
            self._maybe_idle.pop(process, None)
        else:
            self._maybe_idle[process].append(step)

    def _is_repeated_poll(self, step: RecordedStep) -> bool:
        """Count a command, and return whether it only repeats what the story has already shown."""
        if step.snapshots or step.is_repetition or step.fault:
            self._polls.clear()
            return False

        poll = step.who, step.server, step.what, step.reply
        self._polls[poll] += 1
        return self._polls[poll] > FIRST_POLLS

    def _append(self, step: RecordedStep) -> None:
        step.time = step.time or self.world.clock.time()
        step.files = tuple(self.world.files)
        self.steps.append(step)

    # These methods follow the servers' contents.

    def _changed_servers(self) -> list[str]:
        """Return the hosts whose servers may have changed since the last call."""
        previous_versions = self._versions
        self._versions = {host: data_version(server) for host, server in self.world.servers.items()}
        return [
            host for host in self._versions if self._versions[host] != previous_versions.get(host)
        ]

    def _is_long_loop(self, write_site: WriteSite) -> bool:
        """Return whether another command from this line should go without a snapshot."""
        if self._writes[write_site] < FIRST_WRITES:
            return False
        return self._snapshots[write_site.host].size >= LARGE_SNAPSHOT

    def _take_snapshot(self, host: str, step: RecordedStep) -> None:
        """Look at a server, and attach its contents to a step if they have changed."""
        previous = self._snapshots.get(host)
        snapshot = Snapshot.take(self.world.servers[host])
        self._snapshots[host] = snapshot
        self._unrecorded_writes.pop(host, None)
        if not previous or snapshot.keys != previous.keys:
            step.snapshots[host] = snapshot

    def _catch_up(self) -> None:
        """Take the snapshots that were put off during long loops."""
        for host, step in list(self._unrecorded_writes.items()):
            self._take_snapshot(host, step)

    def _record_expiries(self) -> None:
        """Add a step for each moment since the last event at which keys have expired.

        Redis says nothing when that happens, so this goes by the times in the latest snapshots.
        """
        up_to_date_hosts = [host for host in self._snapshots if host not in self._unrecorded_writes]
        while up_to_date_hosts:
            host = min(up_to_date_hosts, key=lambda host: self._snapshots[host].next_expiry)
            snapshot = self._snapshots[host]
            moment = snapshot.next_expiry
            if moment > self.world.clock.time():
                return

            what = _describe_expiry(snapshot.expiring_by(moment))
            self._snapshots[host] = snapshot.after_expiry(moment)
            step = RecordedStep(f"server on {host}", what, time=moment)
            step.snapshots[host] = self._snapshots[host]
            self._append(step)


def _title(process: Process) -> str:
    return f"repair on {process.host}" if process.call is repair else process.name


def _describe_command(event: events.CommandSent) -> RecordedStep:
    request = event.request
    return RecordedStep(
        _title(event.process),
        format_commands(request.commands),
        request.where,
        server=request.link.server.host,
        reply=LOSSES[event.loss] if event.loss else format_value(event.reply),
        fault=event.loss or "",
    )


def _describe_expiry(keys: Sequence[StoredKey]) -> str:
    names = [format_name(key) for key in keys[:MAX_EXPIRED_KEYS]]
    if len(keys) == 1:
        return f"the key {names[0]} expires"

    if len(keys) > len(names):
        names.append(f"{len(keys) - len(names):,} more")
    return f"the keys {format_list(names)} expire"


def _describe_server(event: events.ServerEvent) -> RecordedStep:
    who = f"server on {event.host}"
    match event:
        case events.ServerCrashed():
            return RecordedStep(who, _describe_crash(event), fault="crash")
        case events.ServerRolledBack():
            return RecordedStep(who, "restarts from its checkpoint", fault="restore")
        case events.BackgroundSaveEnded():
            return RecordedStep(who, "finishes its background save")
        case _:
            return RecordedStep(who, "saves a checkpoint")


def _describe_crash(crash: events.ServerCrashed) -> str:
    what = "crashes during a background save" if crash.was_saving else "crashes"
    when = f"after {crash.downtime_seconds:g} s" if crash.downtime_seconds else "at once"
    return f"{what}, and restarts from its last checkpoint {when}"


def _describe_process(event: ProcessEvent) -> RecordedStep:  # noqa: PLR0911
    who = _title(event.process)
    match event:
        case events.ProcessNoted():
            return RecordedStep(who, event.text, event.where)
        case events.ProcessExited():
            return RecordedStep(who, "exits")
        case events.ProcessKilled():
            return RecordedStep(who, "is killed", event.where, fault="kill")
        case events.ProcessStuck():
            return RecordedStep(who, "is here when the grader gives up", event.where)
        case events.WorkerReplaced():
            return RecordedStep(who, "is replaced by a new process")
        case events.FileAdded():
            quote = event.file.source.text[:MAX_QUOTE]
            return RecordedStep(who, f"adds {event.file.path}, which contains {quote!r}")
        case events.RepairStarted():
            what = "starts the final read repair" if event.is_final else "starts read repair"
            return RecordedStep(f"repair on {event.process.host}", what)
        case _:
            assert_never(event)


def _describe(event: events.Event) -> RecordedStep | None:  # noqa: PLR0911
    """Return the step for each kind of event, or None if it is not part of the story."""
    match event:
        case events.CommandSent():
            return _describe_command(event)
        case events.TurnEnded():
            return None
        case events.ProcessNoted(process) if process.is_quiet():
            return None
        case events.ServerEvent():
            return _describe_server(event)
        case events.ProcessesStalled():
            return RecordedStep("", "all processes stall", fault="wait")
        case events.FaultsEnded():
            what = "no more faults: all processes run, and idle polling is not shown"
            return RecordedStep("", what)
        case _:
            return _describe_process(event)
