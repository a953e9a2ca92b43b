"""The program that prints a host's snapshot as a line of JSON, for `status` and the dashboard.

    python -I -c SOURCE REQUEST

The controller sends this source (observe/status/snapshot.py), so hosts of an earlier version can
run it. It runs as root, and connects to Redis and to other hosts as the workers' user, to whom the
rules of cut links apply.
"""

import json
import os
import pwd
import sys
import time
from collections import deque
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from http.client import HTTPException
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, cast
from xmlrpc.client import Error, ServerProxy

import psutil
from faults.host import engine, history  # type: ignore[import-not-found]
from faults.host.probe import probe  # type: ignore[import-not-found]
from supervisor.xmlrpc import SupervisorTransport  # type: ignore[import-untyped]

from wc.cli import fork_client
from wc.core.versions import controller_mismatch

if TYPE_CHECKING:  # a host of an earlier version lacks it
    from wc.core.records import HostState, JobFacts, Snapshot

#: Least time between two readings of a running job, and the age of the oldest fault that is told.
BETWEEN_SECONDS, PAST_SECONDS = 0.25, 300
LOG_LINES, LOG_BYTES = 20, 1 << 16
#: Texts of supervisord's log lines from which restarts are counted, and lines to keep.
MARKS = ("supervisord started with pid", "spawned: ", "stopped: ")
STARTS = 100_000


class Request(NamedTuple):
    """``targets``: each ADDRESS:PORT to probe. ``checks``: those of provision/agent/programs/ready.py.
    ``every``: seconds between two snapshots, or 0 for a single one."""

    folder: str
    user: str
    counting: bool
    job: str
    targets: list[str]
    cuts: list[str]
    probe_seconds: float
    checks: list[str]
    every: float


class Observer:
    def __init__(self, request: Request) -> None:
        self._request, self._folder = request, Path(request.folder)
        # "root" is a cluster's only user, who may be any.
        account = pwd.getpwnam(request.user) if request.user != "root" else None
        self._uid, self._gid = account[2:4] if account else (os.getuid(), os.getgid())
        self._read = {log: log.stat().st_size for log in self._logs()}
        # Read supervisord's log from its beginning, to count all restarts.
        self._read[self._folder / "log/supervisord.log"] = 0
        self._starts: deque[str] = deque(maxlen=STARTS)
        self._used: dict[int, tuple[float, float]] = {}  # process id -> time, CPU seconds

    def snapshot(self) -> "Snapshot":
        request, processes, state = self._request, self._processes(), self._state()
        again_at = time.time() + BETWEEN_SECONDS
        with self._as_worker():
            reaches = probe(request.targets, request.probe_seconds, *request.cuts)
        if (earlier := state["job"]) and not earlier["published"]:
            # Hosts are not read at the same moment. A split is missing on a replica only if its
            # later reading lacks what the earlier one of another has.
            again_at = max(again_at, time.time())
            again_at += -again_at % BETWEEN_SECONDS  # mostly the same moment on all hosts
            time.sleep(max(0.0, again_at - time.time()))
            processes, state = self._processes(), self._state()
            if state["job"] and state["job"]["name"] == earlier["name"]:
                state["job"]["earlier_dots"] = earlier.get("dots", {})
        records, log = engine.records_of(request.folder), self._log()
        with self._as_worker():
            work, row = self._work(), self._row(state["job"])
        return {
            "at": time.time(),
            "processes": processes,
            "starts": list(self._starts),
            "not_ready": self._not_ready() if processes else {},
            "faults": engine.listing(records),
            "past_faults": history.since(history.read(records.folder), time.time() - PAST_SECONDS),
            "reaches": reaches,
            "state": state,
            "work": work,
            "row": row,
            "log": log,
        }

    @contextmanager
    def _as_worker(self) -> Iterator[None]:
        os.setegid(self._gid)
        os.seteuid(self._uid)
        try:
            yield
        finally:
            os.seteuid(os.getuid())
            os.setegid(os.getgid())

    def _processes(self) -> list[dict[str, Any]]:
        """Return supervisord's records, each with its "usage"; [] while it does not answer."""
        transport = SupervisorTransport(serverurl=f"unix://{self._folder}/run/supervisor.sock")
        try:
            with ServerProxy("http://supervisor", transport) as server:
                infos: Any = server.supervisor.getAllProcessInfo()
        except (OSError, Error, HTTPException):
            return []
        with suppress(ImportError):  # a host of an earlier version has no reapers
            for info in infos:
                info["pid"] = import_module("faults.host.family").main_process(info["pid"])
        return [info | {"usage": self._usage(info["pid"])} for info in infos]

    def _usage(self, pid: int) -> dict[str, float | None]:
        """Return a process' resident bytes, and percent of one core since the last reading."""
        try:
            process = psutil.Process(pid)
            seconds, memory = sum(process.cpu_times()[:2]), process.memory_info().rss
        except psutil.Error:
            return {}
        now, before = time.monotonic(), self._used.get(pid)
        self._used[pid] = now, seconds
        cpu = round(100 * (seconds - before[1]) / (now - before[0]), 1) if before else None
        return {"cpu": cpu, "cpu_seconds": round(seconds, 2), "memory": memory}

    def _state(self) -> "HostState":
        if not self._request.counting:
            return {"reachable": False, "job": None}
        path = self._folder / "etc/wc.json"
        try:
            if mismatch := controller_mismatch():
                raise ValueError(mismatch)
            with self._as_worker():
                # The fork server saves the import of Redis' client, which pays only if repeated.
                if not self._request.every and (line := self._ask_fork_server(path)):
                    return cast("HostState", json.loads(line))
                config = import_module("wc.core.config").load(path)
                status = import_module("wc.cli.host_status").status
                with closing(import_module("wc.backends.modes").own_replica(config)) as replica:
                    return cast("HostState", status(config, replica, self._request.job))
        except Exception as error:  # still show the host's processes: they tell what is wrong
            return {"reachable": False, "error": str(error), "job": None}

    def _ask_fork_server(self, config: Path) -> bytes:
        """Return its answer; b"" if there is none."""
        if not hasattr(fork_client, "begin"):  # an earlier version
            return b""
        words = ["state", "--config", str(config), "--job", self._request.job]
        identity = fork_client.identity(self._uid, sys.prefix)
        reading, writing = os.pipe()
        with open(reading, "rb") as answer:
            with open(writing, "wb"), open(os.devnull, "r+b") as null:
                server = fork_client.begin(words, (null.fileno(), writing, null.fileno()), identity)
            if server is None:
                return b""
            with server:
                return answer.readline()

    def _not_ready(self) -> dict[str, str]:
        reasons: dict[str, str] = {}
        for check in self._request.checks:
            try:
                reason = import_module("faults.host.ready").reason(self._request.folder, check)
            except ImportError:
                reason = "needs a newer host: fab provision"
            reasons |= {check.partition("=")[0]: reason} if reason else {}
        return reasons

    def _work(self) -> dict[str, Any] | None:
        """Return the workers' logs; None on a host of an earlier version, which keeps none."""
        with suppress(ImportError):
            return dict(import_module("wc.core.work_log").read(self._folder / "jobs"))
        return None

    def _row(self, job: "JobFacts | None") -> dict[str, Any]:
        """Return the driver's latest measurement of a job (wc/stream/recorder.py), or {}."""
        if job is None or job["published"]:
            return {}
        try:
            with (self._folder / "jobs" / job["name"] / "samples.jsonl").open("rb") as rows:
                rows.seek(max(0, os.fstat(rows.fileno()).st_size - (1 << 16)))
                lines = rows.read().split(b"\n")
            row: dict[str, Any] = json.loads(lines[-2]) if len(lines) > 1 else {}
        except (OSError, ValueError):
            return {}
        return row

    def _logs(self) -> list[Path]:
        return sorted((self._folder / "log").glob("*.log"))

    def _log(self) -> list[str]:
        """Return the lines that were logged after the last call, LOG_LINES at most."""
        lines: list[str] = []
        for path in self._logs():
            with suppress(FileNotFoundError), path.open("rb") as log:  # it is being rotated
                size, start = os.fstat(log.fileno()).st_size, self._read.get(path, 0)
                self._read[path], has_starts = size, path.stem == "supervisord"
                log.seek(min(size, start if has_starts else max(start, size - LOG_BYTES)))
                new = log.read(size - log.tell()).decode(errors="replace").splitlines()
                if has_starts:
                    self._starts.extend(line for line in new if any(mark in line for mark in MARKS))
                lines += [f"{path.stem}: {line}" for line in new[-LOG_LINES:] if line]
        return lines[-LOG_LINES:]


def main() -> None:
    request = Request(**json.loads(sys.argv[1]))
    observer = Observer(request)
    while True:
        print(json.dumps(observer.snapshot()), flush=True)
        if not request.every:
            return
        time.sleep(request.every - time.time() % request.every)  # in step with the other hosts


if __name__ == "__main__":
    main()
