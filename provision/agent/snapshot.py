"""Take snapshots of this host for `fab status` and the dashboard.

This is the only part of the agent that uses the other packages installed on the host. They are
imported lazily for two reasons: the controller also imports this module, and hosts running an older
version lack some of the packages.
"""

from __future__ import annotations

import json
import os
import re
import sys
import time
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from provision.agent import accounts, history
from provision.agent.faults.engine import CheckFaults, ListFaults
from provision.agent.old_modules import import_installed
from provision.agent.probe import Probe
from provision.agent.programs import crash_loops, process_tree, supervisord
from provision.agent.programs.capture import unstamped
from provision.agent.programs.ready import AwaitReady
from provision.agent.protocol import Request

if TYPE_CHECKING:
    from provision.agent.solution import AskDriver
    from wc.protocol.replies import HostState, JobFacts, Snapshot

#: The minimum time between two readings of a running job, and how far back to report faults.
BETWEEN_SECONDS, PAST_SECONDS = 0.25, 300
LOG_LINES, LOG_BYTES = 20, 1 << 16
#: What Redis logs during every successful checkpoint. These lines would drown out the others.
ROUTINE = re.compile(
    r" \* (Background saving (started|terminated with success)|DB saved on disk|Fork CoW for RDB)"
)
#: The supervisord log lines that are used to count restarts, and how many of them to keep.
MARKS = ("supervisord started with pid", "spawned: ", "stopped: ")
STARTS = 100_000


class TakeSnapshots(Request[Any]):
    """Yield snapshots of this host, using `every` as the interval in seconds.

    If `every` is 0, yield a single snapshot. `job` names the job to describe, and defaults to the
    latest job. `format` is the format version that the controller uses for word count commands (see
    wc/protocol/versions.py). If `word` is given, the snapshots include the replica's count of it.
    `state` is the request that reads the replica of a solution, if the host has one.
    """

    counting: bool
    format: int
    job: str
    probe: Probe
    ready: AwaitReady
    every: float
    word: str | None = None
    state: AskDriver | None = None

    def run(self, folder: str) -> Iterator[Snapshot]:
        os.environ["FAULTLINE_FORMAT"] = str(self.format)
        if not self.every:
            with suppress(OSError):  # the status is needed most when something is broken
                CheckFaults().run(folder)
            crash_loops.settle(folder)
        observer = Observer(self, folder)
        yield observer.snapshot()
        while self.every:
            time.sleep(self.every - time.time() % self.every)  # in step with the other hosts
            yield observer.snapshot()

    def timeout(self) -> float:
        return 120


class Observer:
    def __init__(self, request: TakeSnapshots, folder: str) -> None:
        self._request, self._folder = request, Path(folder)
        # The firewall rules for --links apply to the worker user, so read Redis as that user.
        self._worker = accounts.ids(request.probe.user)
        self._read = {log: log.stat().st_size for log in self._logs()}
        # Read supervisord's log from its beginning, to count all restarts.
        self._read[self._folder / "log/supervisord.log"] = 0
        self._starts: deque[str] = deque(maxlen=STARTS)
        self._log()  # count the restarts so far, without reporting their lines as new
        self._used: dict[int, tuple[float, float]] = {}  # process id -> time, CPU seconds
        # The client of the last reading, and the configuration that it was opened with.
        self._replica: Any = None
        self._config: Any = None

    def snapshot(self) -> Snapshot:
        request = self._request
        folder = str(self._folder)
        state = self._state()
        # CPU usage is measured between two listings, so a single snapshot needs an extra one.
        processes = [] if request.every else self._processes()
        again_at = time.time() + BETWEEN_SECONDS
        reaches = request.probe.run(folder)
        has_sentinels = bool(state.get("servers"))  # slow to read, and there is only one replica
        if (job := state["job"]) and not job["published"] and not has_sentinels:
            # Hosts are not read at exactly the same time, so a split only counts as missing if it
            # is in one replica's first reading but not in another's second.
            time.sleep(max(0.0, again_at - time.time()))
            if request.every:  # otherwise, the controller takes the second reading if it needs one
                state = self._second_reading(job)
            processes = []
        processes = processes or self._processes()
        log = self._log()
        not_ready = request.ready.run(folder) if processes else {}
        reasons = {name: why["reason"] for name, why in not_ready.items()}
        loops = crash_loops.find(folder, cast("list[supervisord.ProgramInfo]", processes))
        for process in processes:
            if loop := loops.get(process["name"]):
                reason = f"keeps exiting ({loop.status}). Run `fab logs` to see why."
                process |= {"statename": "BACKOFF", "description": f"keeps exiting ({loop.status})"}
                reasons.setdefault(process["name"], reason)
        with accounts.acting_as(*self._worker):
            work, row = self._work(), self._row(state["job"])
        return {
            "at": time.time(),
            "processes": processes,
            "starts": list(self._starts),
            "not_ready": reasons,
            "faults": [dict(fault) for fault in ListFaults().run(folder)],
            "past_faults": history.since(history.read(folder), time.time() - PAST_SECONDS),
            "reaches": reaches,
            "state": state,
            "work": work,
            "row": row,
            "log": log,
        }

    def _second_reading(self, earlier: JobFacts) -> HostState:
        """Read the replica again, and include the splits that it had in the `earlier` reading."""
        time.sleep(-time.time() % BETWEEN_SECONDS)  # usually aligns the readings across hosts
        state = self._state()
        if state["job"] and state["job"]["name"] == earlier["name"]:
            state["job"]["earlier_dots"] = earlier.get("dots", {})
        return state

    def _processes(self) -> list[dict[str, Any]]:
        """Return supervisord's list of programs, adding a "usage" key to each entry.

        Return [] if supervisord is not responding.
        """
        try:
            infos = supervisord.programs(str(self._folder))
        except OSError:
            return []
        for info in infos:
            info["pid"] = process_tree.main_process(info["pid"]).pid
        return [info | {"usage": self._usage(info["pid"])} for info in infos]

    def _usage(self, pid: int) -> dict[str, float | None]:
        """Return a process's resident memory in bytes and its CPU usage since the last reading."""
        import psutil

        try:
            process = psutil.Process(pid)
            seconds, memory = sum(process.cpu_times()[:2]), process.memory_info().rss
        except psutil.Error:
            return {}
        now, before = time.monotonic(), self._used.get(pid)
        self._used[pid] = now, seconds
        cpu = round(100 * (seconds - before[1]) / (now - before[0]), 1) if before else None
        return {"cpu": cpu, "cpu_seconds": round(seconds, 2), "memory": memory}

    def _state(self) -> HostState:
        if ask := self._request.state:
            ask.values = {"word": self._request.word}
            return cast("HostState", {"reachable": False, "job": None} | ask.run(str(self._folder)))
        if not self._request.counting:
            return cast("HostState", {"reachable": False, "job": None})
        path = self._folder / "etc/wc.json"
        try:
            if mismatch := import_installed("wc.protocol.versions").controller_mismatch():
                raise ValueError(mismatch)
            with accounts.acting_as(*self._worker):
                # For a single snapshot, the fork server is faster than importing the Redis client.
                if not self._request.every and (line := self._ask_fork_server(path)):
                    return cast("HostState", json.loads(line))
                config = import_installed("wc.host.config").load(path)
                return self._read_replica(config)
        except Exception as error:  # still report the processes, which may show what is wrong
            return cast("HostState", {"reachable": False, "error": str(error), "job": None})

    def _read_replica(self, config: Any) -> HostState:
        """Read the replica's state, and keep a Raft or Sentinel client for as long as it works.

        A new client starts at the first host, and would time out each time if that host is cut off.
        """
        from wc.backends.modes import own_replica

        status = import_installed("wc.queries.host_status").status
        if config != self._config:
            self._disconnect()
            self._config = config
        if self._replica is None:
            self._replica = own_replica(config)

        is_reusable = False
        try:
            state: HostState = status(config, self._replica, self._request.job, *self._word_count)
            is_healthy = not (state.get("error") or state.get("refuses"))
            is_reusable = is_healthy and config.replication in ("raft", "wait")
            return state
        finally:
            if not is_reusable:
                self._disconnect()

    def _disconnect(self) -> None:
        if self._replica is not None:
            self._replica.close()
            self._replica = None

    @cached_property
    def _word_count(self) -> list[Any]:
        """The counter for the requested word, in a list that is empty if there is none."""
        if self._request.word is not None:
            with suppress(ImportError):
                from wc.replication.word_count import WordCount

                return [WordCount(self._request.word, is_paced=True)]
        return []

    def _ask_fork_server(self, config: Path) -> bytes:
        """Fetch the host's state from the fork server. Return empty bytes if the server is down."""
        from wc.cli import fork_client

        if not hasattr(fork_client, "begin"):  # an older version
            return b""
        words = ["state", "--config", str(config), "--job", self._request.job]
        identity = fork_client.identity(self._worker[0], sys.prefix)
        reading, writing = os.pipe()
        with open(reading, "rb") as answer:
            with open(writing, "wb"), open(os.devnull, "r+b") as null:
                server = fork_client.begin(words, (null.fileno(), writing, null.fileno()), identity)
            if server is None:
                return b""
            with server:
                return answer.readline()

    def _work(self) -> dict[str, Any] | None:
        """Return the workers' activity logs, or None on older hosts, which do not keep them."""
        with suppress(ImportError):
            return dict(import_installed("wc.host.work_log").read(self._folder / "jobs"))
        return None

    def _row(self, job: JobFacts | None) -> dict[str, Any]:
        """Return the driver's latest measurement of a job (wc/driver/recorder.py), or {}."""
        if job is None or job["published"]:
            return {}
        path = self._folder / "jobs" / job["name"] / "samples.jsonl"
        with suppress(OSError, ValueError), path.open("rb") as rows:
            rows.seek(max(0, os.fstat(rows.fileno()).st_size - (1 << 16)))
            *_, last, _unfinished = rows.read().split(b"\n")
            return cast("dict[str, Any]", json.loads(last))
        return {}

    def _logs(self) -> list[Path]:
        return sorted((self._folder / "log").glob("*.log"))

    def _log(self) -> list[str]:
        """Return the new log lines since the last call, up to a maximum of LOG_LINES."""
        lines: list[str] = []
        for path in self._logs():
            with suppress(FileNotFoundError), path.open("rb") as log:  # it is being rotated
                size, start = os.fstat(log.fileno()).st_size, self._read.get(path, 0)
                self._read[path], has_starts = size, path.stem == "supervisord"
                log.seek(min(size, start if has_starts else max(start, size - LOG_BYTES)))
                new = unstamped(log.read(size - log.tell()).decode(errors="replace")).splitlines()
                if has_starts:
                    self._starts.extend(line for line in new if any(mark in line for mark in MARKS))
                notable = [line for line in new if line and not ROUTINE.search(line)]
                lines += [f"{path.stem}: {line}" for line in notable[-LOG_LINES:]]
        return lines[-LOG_LINES:]
