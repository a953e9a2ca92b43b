"""Take snapshots of this host for `fab status` and the dashboard.

This is the only part of the agent that uses the other packages installed on the host. They are
imported lazily, because the controller also imports this module.
"""

from __future__ import annotations

import os
import re
import time
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, TypedDict, cast

from faultline_common.files import checked_json
from provision.agent import accounts, data_files, history
from provision.agent.faults.engine import ActiveFault, CheckFaults, ListFaults
from provision.agent.probe import Probe
from provision.agent.programs import crash_loops, process_tree, supervisord, supervisord_log
from provision.agent.programs.capture import unstamped
from provision.agent.programs.ready import AwaitReady
from provision.agent.protocol import Request
from provision.agent.solution import AskDriver

if TYPE_CHECKING:
    from wc.backends.redis.replica import Replica
    from wc.host.config import Config
    from wc.host.work_log import Work
    from wc.protocol.host_state import FaultFacts, HostState, JobFacts, ProcessFacts
    from wc.replication.word_count import WordCount

#: The minimum time between two readings of a running job.
BETWEEN_SECONDS = 0.25
#: How far back to report faults.
PAST_SECONDS = 300
#: How many new log lines a snapshot includes.
LOG_LINES = 20
#: How much to read from the end of a log or of a job's measurements.
TAIL_BYTES = 1 << 16
#: What Redis logs during every successful checkpoint. These lines would drown out the others.
ROUTINE = re.compile(
    r" \* (Background saving (started|terminated with success)|DB saved on disk|Fork CoW for RDB)"
)
#: How many of supervisord's log lines to keep for counting restarts.
STARTS = 100_000
#: The replication modes whose clients have to find a leader: Raft, and Sentinel with WAIT.
LEADER_BASED_MODES = ("raft", "wait")


class Usage(TypedDict, total=False):
    """What a process uses. This is empty if the process has exited."""

    #: The percentage of a core since the last reading, or None for the first reading.
    cpu: float | None
    cpu_seconds: float
    #: The resident memory in bytes.
    memory: int


class ProgramReport(supervisord.ProgramInfo):
    """supervisord's information about a program, with the PID and usage of its main process."""

    usage: Usage


class HostReadings(TypedDict):
    """The keys of a snapshot that have the same type on the host and on the controller."""

    at: float
    #: The lines of supervisord's log that are needed to count restarts.
    starts: list[str]
    #: The reason for each program that is not ready.
    not_ready: dict[str, str]
    #: Damage to the files of Redis and Sentinel.
    damage: list[data_files.DamageReport]
    past_faults: list[history.FaultEntry]
    #: The result of each connectivity probe.
    reaches: dict[str, str]
    state: HostState
    #: The workers' activity logs. On the controller, each entry is a plain list.
    work: dict[str, list[Work]]
    #: The driver's latest measurement.
    row: dict[str, Any]
    #: New lines from all logs.
    log: list[str]


class RawSnapshot(HostReadings):
    """What the agent sends."""

    processes: list[ProgramReport]
    faults: list[ActiveFault]


class Snapshot(HostReadings):
    """A RawSnapshot that the controller has decoded, for `fab status` and the dashboard."""

    processes: list[ProcessFacts]
    faults: list[FaultFacts]


class CpuReading(NamedTuple):
    at: float
    cpu_seconds: float


class TakeSnapshots(Request[Iterator[Any]]):
    """Yield snapshots of this host, using `every` as the interval in seconds.

    If `every` is 0, yield a single snapshot. `job` names the job to describe, and defaults to the
    latest job. If `word` is given, the snapshots include the replica's count of it.
    `state` is the request that reads the replica of a solution, if the host has one.
    """

    counting: bool
    job: str
    probe: Probe
    ready: AwaitReady
    every: float
    word: str | None = None
    state: AskDriver | None = None

    @property
    def is_series(self) -> bool:
        return bool(self.every)

    def run(self, folder: str) -> Iterator[RawSnapshot]:
        # A fault's timer may not have noticed yet that the fault vanished, and a reboot kills it.
        with suppress(OSError):  # the status is needed most when something is broken
            CheckFaults().run(folder)
        if not self.is_series:
            # No later snapshot will correct this one, so first detect any recovered programs.
            crash_loops.settle(folder)

        observer = Observer(self, folder)
        yield observer.snapshot()
        while self.is_series:
            # Wake at the next multiple of the interval, as the other hosts do.
            time.sleep(self.every - time.time() % self.every)
            yield observer.snapshot()

    def timeout(self) -> float:
        return 120


class Observer:
    """Takes a series of snapshots, each of which reports what has changed since the last one."""

    def __init__(self, request: TakeSnapshots, folder: str) -> None:
        self._request = request
        self._folder = folder
        # The firewall rules for --links apply to the worker user, so read Redis as that user.
        self._worker_ids = accounts.ids(request.probe.user)
        self._replica = StateReader(request, Path(folder), self._worker_ids)
        self._logs = LogFollower(Path(folder, "log"))
        self._cpu_readings: dict[int, CpuReading] = {}

    def snapshot(self) -> RawSnapshot:
        return self._next_in_series() if self._request.is_series else self._single_snapshot()

    def _next_in_series(self) -> RawSnapshot:
        """Take a snapshot that includes two readings of the replica if a job is running."""
        state = self._replica.read()
        second_reading_at = time.time() + BETWEEN_SECONDS
        reaches = self._request.probe.run(self._folder)

        if job := _job_to_read_twice(state):
            _sleep_until(second_reading_at)
            state = self._replica.read_again(job)

        return self._build_snapshot(state, self._programs(), reaches)

    def _single_snapshot(self) -> RawSnapshot:
        """Take a snapshot with one reading of the replica.

        If a job is running, the controller may ask for a second reading after we return. We wait
        until that second reading is due.
        """
        state = self._replica.read()
        programs = self._programs()
        second_reading_at = time.time() + BETWEEN_SECONDS
        reaches = self._request.probe.run(self._folder)

        if _job_to_read_twice(state):
            _sleep_until(second_reading_at)
            programs = self._programs()  # a second listing adds the CPU usage since the first
        elif not programs:  # supervisord did not respond, so try once more
            programs = self._programs()

        return self._build_snapshot(state, programs, reaches)

    def _build_snapshot(
        self, state: HostState, programs: list[ProgramReport], reaches: dict[str, str]
    ) -> RawSnapshot:
        """Add the host's logs, faults and latest measurement to the given readings."""
        from wc.host import work_log

        log_lines = self._logs.new_lines()
        not_ready = self._diagnose(programs)
        has_redis = self._request.counting and any(row["name"] == "redis" for row in programs)
        with accounts.acting_as(*self._worker_ids):
            work = work_log.read(Path(self._folder, "jobs"))
            measurement = _latest_measurement(self._folder, state["job"])

        return {
            "at": time.time(),
            "processes": programs,
            "starts": list(self._logs.starts),
            "not_ready": not_ready,
            "damage": data_files.find_damage(self._folder) if has_redis else [],
            "faults": ListFaults().run(self._folder),
            "past_faults": _recent_faults(self._folder),
            "reaches": reaches,
            "state": state,
            "work": work,
            "row": measurement,
            "log": log_lines,
        }

    def _diagnose(self, programs: list[ProgramReport]) -> dict[str, str]:
        """Return why each unready program is not ready, and mark the crash loops in `programs`."""
        if not programs:
            return {}
        not_ready = self._request.ready.run(self._folder)
        reasons = {name: problem.reason for name, problem in not_ready.items()}

        loops = crash_loops.find(self._folder, programs)
        for program in programs:
            if loop := loops.get(program["name"]):
                description = f"keeps exiting ({loop.status})"
                program["statename"] = "BACKOFF"
                program["description"] = description
                reasons.setdefault(program["name"], f"{description}. Run `fab logs` to see why.")
        return reasons

    def _programs(self) -> list[ProgramReport]:
        """Return a report on each program, or [] if supervisord is not responding."""
        try:
            programs = supervisord.programs(self._folder)
        except OSError:
            return []

        for program in programs:  # report the program's own process, rather than its reaper
            pid = process_tree.main_process(program["pid"]).pid
            program["pid"] = 0 if process_tree.is_reaper(pid) else pid
        return [{**program, "usage": self._usage(program["pid"])} for program in programs]

    def _usage(self, pid: int) -> Usage:
        """Return a process's resident memory, and its CPU usage since the last reading."""
        import psutil

        try:
            process = psutil.Process(pid)
            cpu_times = process.cpu_times()
            memory = process.memory_info().rss
        except psutil.Error:
            return {}

        current = CpuReading(at=time.monotonic(), cpu_seconds=cpu_times.user + cpu_times.system)
        previous = self._cpu_readings.get(pid)
        self._cpu_readings[pid] = current

        percent = _cpu_percent(previous, current) if previous else None
        return Usage(cpu=percent, cpu_seconds=round(current.cpu_seconds, 2), memory=memory)


class StateReader:
    """Reads the state of this host's replica."""

    def __init__(self, request: TakeSnapshots, folder: Path, worker_ids: tuple[int, int]) -> None:
        self._request = request
        self._folder = folder
        self._uid, self._gid = worker_ids
        # The client of the last reading, and the configuration that it was opened with.
        self._client: Replica | None = None
        self._config: Config | None = None

    def read(self) -> HostState:
        """Return the replica's state. If it cannot be read, the state says so."""
        if solution_request := self._request.state:
            return self._ask_solution(solution_request)
        if not self._request.counting:  # this cluster has no word count
            return cast("HostState", {"reachable": False, "job": None})

        try:
            return self._read_word_count()
        except Exception as error:  # still report the processes, which may show what is wrong
            return cast("HostState", {"reachable": False, "error": str(error), "job": None})

    def read_again(self, earlier: JobFacts) -> HostState:
        """Read the replica again, and include the splits that it had in the `earlier` reading."""
        # Wait for the next multiple of BETWEEN_SECONDS, so that the hosts usually read together.
        time.sleep(-time.time() % BETWEEN_SECONDS)
        state = self.read()

        job = state["job"]
        if job and job["name"] == earlier["name"]:
            job["earlier_dots"] = earlier.get("dots")
        return state

    def _ask_solution(self, request: AskDriver) -> HostState:
        request.values = {"word": self._request.word}
        reply = request.run(str(self._folder))
        return cast("HostState", {"reachable": False, "job": None} | reply)

    def _read_word_count(self) -> HostState:
        config_file = self._folder / "etc/wc.json"
        with accounts.acting_as(self._uid, self._gid):
            from wc.host.config import load

            return self._read_replica(load(config_file))

    def _read_replica(self, config: Config) -> HostState:
        """Read the replica's state, and keep a Raft or Sentinel client for as long as it works.

        A new client starts at the first host, and would time out each time if that host is cut off.
        """
        import msgspec

        from wc.queries.host_status import status

        client = self._connect(config)
        try:
            state = msgspec.to_builtins(status(config, client, self._request.job, self._word_count))
        except BaseException:
            self._disconnect()
            raise

        has_failed = state.get("error") or state.get("refuses")
        if has_failed or config.replication not in LEADER_BASED_MODES:
            self._disconnect()
        return state

    def _connect(self, config: Config) -> Replica:
        """Return the client that we kept, unless the configuration has changed, or a new one."""
        from wc.backends.modes import own_replica

        if config != self._config:
            self._disconnect()
            self._config = config
        if self._client is None:
            self._client = own_replica(config)
        return self._client

    def _disconnect(self) -> None:
        if self._client is not None:
            self._client.close()
            self._client = None

    @cached_property
    def _word_count(self) -> WordCount | None:
        """The counter for the requested word, if there is one."""
        from wc.replication.word_count import WordCount

        word = self._request.word
        return None if word is None else WordCount(word, is_paced=True)


class LogFollower:
    """Follows the logs in a directory. `starts` has supervisord's lines about restarts."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._supervisord_log = directory / "supervisord.log"
        self.starts: deque[str] = deque(maxlen=STARTS)

        #: Where to continue reading each log. We skip whatever has been logged so far.
        self._offsets = {path: path.stat().st_size for path in self._paths()}

        # Fill `starts` by reading supervisord's log from its beginning.
        self._offsets[self._supervisord_log] = 0
        self.new_lines()  # the lines themselves are old, so discard them

    def new_lines(self) -> list[str]:
        """Return up to LOG_LINES new lines from the logs, and add any restarts to `starts`."""
        labelled_lines: list[str] = []
        for path in self._paths():
            lines = unstamped(self._read_new_text(path)).splitlines()
            if path == self._supervisord_log:
                events = supervisord_log.events(lines)
                self.starts.extend(event.line for event in events if event.verb != "exited")

            notable = [line for line in lines if line and not ROUTINE.search(line)]
            labelled_lines += [f"{path.stem}: {line}" for line in notable[-LOG_LINES:]]
        return labelled_lines[-LOG_LINES:]

    def _paths(self) -> list[Path]:
        return sorted(self._directory.glob("*.log"))

    def _read_new_text(self, path: Path) -> str:
        """Return what has been added to a log since the last call."""
        try:
            log = path.open("rb")
        except FileNotFoundError:  # it is being rotated
            return ""

        with log:
            size = os.fstat(log.fileno()).st_size
            start = min(self._offsets.get(path, 0), size)  # rotation makes the log shrink
            self._offsets[path] = size

            # Only supervisord's log is needed in full, to count the restarts.
            if path != self._supervisord_log:
                start = max(start, size - TAIL_BYTES)

            log.seek(start)
            return log.read(size - start).decode(errors="replace")


def _sleep_until(moment: float) -> None:
    time.sleep(max(0.0, moment - time.time()))


def _job_to_read_twice(state: HostState) -> JobFacts | None:
    """Return the state's job if a second reading is needed to compare the replicas.

    Hosts are not read at exactly the same time, so a split of a running job only counts as missing
    if it is in one replica's first reading but not in another's second.
    """
    if state.get("servers"):  # with Sentinel, there is only one replica, and it is slow to read
        return None
    job = state["job"]
    return job if job and not job["published"] else None


def _cpu_percent(previous: CpuReading, current: CpuReading) -> float:
    cpu_seconds = current.cpu_seconds - previous.cpu_seconds
    return round(100 * cpu_seconds / (current.at - previous.at), 1)


def _recent_faults(folder: str) -> list[history.FaultEntry]:
    return history.since(history.read(folder), time.time() - PAST_SECONDS)


def _latest_measurement(folder: str, job: JobFacts | None) -> dict[str, Any]:
    """Return the driver's latest measurement of a running job (wc/driver/recorder.py), or {}."""
    if job is None or job["published"]:
        return {}

    path = Path(folder, "jobs", job["name"], "samples.jsonl")
    try:
        measurement: dict[str, Any] = checked_json.decode(_last_complete_line(path))
    except (OSError, ValueError):  # there is no measurement yet
        return {}
    return measurement


def _last_complete_line(path: Path) -> bytes:
    """Return the last line of a file that ends with a newline, or b"" if there is none."""
    with path.open("rb") as file:
        size = os.fstat(file.fileno()).st_size
        file.seek(max(0, size - TAIL_BYTES))
        *complete_lines, _unfinished_line = file.read().split(b"\n")
    return complete_lines[-1] if complete_lines else b""
