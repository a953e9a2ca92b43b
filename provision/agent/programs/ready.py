"""Wait for the programs on this host to become ready, and diagnose any that do not."""

import os
import signal
import socket
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NotRequired, TypedDict

from cgroups import processes
from provision.agent.programs import process_tree, supervisord
from provision.agent.programs.capture import unstamped
from provision.agent.programs.deferral import is_deferred
from provision.agent.programs.lifecycle import log_offset_file
from provision.agent.protocol import Request

ANSWER_SECONDS, RUN_SECONDS, POLL_SECONDS = 2.0, 10.0, 0.05
#: For this long after a restart, the not-ready reason includes the time of the last exit.
RECENT_SECONDS = 10
#: The maximum amount of program output to include in a not-ready reason.
OUTPUT_BYTES = 300
#: What a program's start script prints if its command is misspelt.
NOT_FOUND = "no such program on this host"


class ProcessUsage(TypedDict):
    """A program's main process, and the CPU time that it has used so far."""

    pid: int
    cpu_seconds: float


class NotReady(TypedDict):
    """The reason why a program is not ready.

    `ended_at` is the time at which the program exited, or 0 if it has not exited recently.
    `is_final` is True if the last attempt failed in a way that only the user can fix.
    `process` is missing if the program is down or paused, or if the host runs an older version.
    """

    reason: str
    ended_at: int
    is_final: bool
    process: NotRequired[ProcessUsage]


class AwaitReady(Request[dict[str, NotReady]]):
    """Wait up to `seconds` for programs to become ready, and return any that are still not ready.

    `checks` maps each program's name to its readiness check:

    - "": the program has been running for a second.
    - "tcp:ADDRESS:PORT": the program accepts connections.
    - "http:ADDRESS:PORT/PATH": the program responds with a status below 400.
    - "run": the program's check script succeeds.
    - "worker": the worker has also written its PID file, which means that it can take work.

    If `steady` is set, the programs must also stay up for another second. This catches programs
    that daemonize, which respond only until their main process exits.
    """

    checks: Mapping[str, str]
    seconds: float = 0
    steady: bool = False

    def run(self, folder: str) -> dict[str, NotReady]:
        began, deadline, waiting = time.time(), time.monotonic() + self.seconds, dict(self.checks)
        while True:
            found = _examine_all(folder, waiting)
            waiting = {name: check for name, check in waiting.items() if found[name]["reason"]}
            if not waiting or time.monotonic() >= deadline:
                break
            time.sleep(POLL_SECONDS * (4 if {"run", "worker"} & set(waiting.values()) else 1))
        if waiting or not self.steady:
            return {name: found[name] for name in waiting}
        from provision.agent import history  # noqa: PLC0415 - slow

        time.sleep(1)
        exits = history.parse(history.read(folder, "exits"))
        recent = (one for one in exits if one["at"] >= began)
        return {one["process"]: _not_ready("does not run", int(one["at"])) for one in recent}

    def timeout(self) -> float:
        return self.seconds + 120


def _not_ready(reason: str, ended_at: int = 0, *, is_final: bool = False) -> NotReady:
    if reason and ended_at:
        reason += f" (last exited at {time.strftime('%H:%M:%S', time.localtime(ended_at))})"
    return NotReady(reason=reason, ended_at=ended_at, is_final=is_final)


def _examine_all(folder: str, checks: Mapping[str, str]) -> dict[str, NotReady]:
    """Examine several programs with one call to supervisord, which is busy starting them."""
    try:
        infos = supervisord.programs(folder) if checks else []
    except OSError as error:
        return dict.fromkeys(checks, _not_ready(str(error)))
    return {name: _examine(folder, infos, name, check) for name, check in checks.items()}


def _examine(folder: str, infos: list[dict[str, Any]], name: str, check: str) -> NotReady:
    """Return why a program is not ready. The reason is empty if it is ready."""
    try:
        info = supervisord.find(infos, name)
    except OSError as error:
        return _not_ready(str(error))
    pid, start, stop, state = (info[key] for key in ("pid", "start", "stop", "statename"))
    main = process_tree.main_process(pid)
    if pid and main.state in "Tt":
        return _not_ready("is paused")  # the kernel still accepts connections for it
    begun = float(start)
    with suppress(FileNotFoundError):  # only the user's programs have it (prepare.py)
        begun = os.lstat(f"{folder}/programs/{name}.state").st_mtime
    if not pid:
        reason = "does not run"
    elif begun < start and is_deferred(folder, name):
        reason = "is waiting for the programs that are listed before it"
    elif begun < start:
        reason = "is still unpacking files or running init"
    elif check == "worker" and not _has_pid_file(folder, name, start):
        reason = "has not finished starting"
    elif check not in ("", "worker"):
        reason = _check(folder, name, check)
    else:
        reason = "has just started" if state != "RUNNING" or 0 <= time.time() - begun < 1 else ""
    # supervisord restarts a program without a delay if it lasted for a second, as even a failing
    # start script does on a busy host. Such a program may never be seen without a process.
    has_exited = time.time() - start < RECENT_SECONDS if pid else state in ("BACKOFF", "EXITED")
    ended_at = stop if has_exited else 0
    if reason and ended_at and (line := _last_line(folder, name)).endswith(NOT_FOUND):
        return _not_ready(line, ended_at, is_final=True)
    not_ready = _not_ready(reason, ended_at)
    if pid:
        cpu_seconds = processes.cpu_ns(main.pid) / 1e9
        not_ready["process"] = ProcessUsage(pid=main.pid, cpu_seconds=cpu_seconds)
    return not_ready


def _has_pid_file(folder: str, name: str, start: float) -> bool:
    """Return True if a worker has written its PID file since it started.

    The worker user controls the path, so only the file's modification time is read.
    """
    with suppress(OSError):
        written = os.lstat(f"{folder}/jobs/.workers/{supervisord.short_name(name)}").st_mtime
        return written >= start
    return False


def _last_line(folder: str, name: str) -> str:
    """Return the last line that a program has logged since it was last started on request."""
    offset = 0
    with suppress(OSError, ValueError), open(log_offset_file(folder, name)) as recorded:
        offset = int(recorded.read())
    with suppress(OSError), open(f"{folder}/log/{name}.log", "rb") as log:
        return unstamped(_tail(log.fileno(), offset)).rpartition("\n")[2]
    return ""


def _tail(file: int, offset: int = 0) -> str:
    size = os.fstat(file).st_size
    start = max(offset if offset <= size else 0, size - OUTPUT_BYTES)  # logs shrink on rotation
    return os.pread(file, OUTPUT_BYTES, start).decode(errors="replace").strip()


def _check(data: str, name: str, where: str) -> str:
    kind, _, target = where.partition(":")
    try:
        if kind == "run":
            return _run_reason(data, name)
        if kind == "http":
            return _http_reason(target)
        address, _, port = target.rpartition(":")
        socket.create_connection((address, int(port)), ANSWER_SECONDS).close()
    except OSError as error:
        return f"{where}: {error.strerror or error}"
    return ""


def _run_reason(data: str, name: str) -> str:
    """Run a program's readiness script. Return the reason for failure, or "" on success.

    The script is responsible for dropping root privileges. Any processes that it leaves behind are
    killed.
    """
    import subprocess  # noqa: PLC0415 - slow
    import tempfile  # noqa: PLC0415

    with tempfile.TemporaryFile() as output:
        process = subprocess.Popen(
            ["/bin/sh", f"{data}/etc/{name}.ready.sh"],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
        try:
            code = process.wait(RUN_SECONDS)
            failure = f"failed with exit code {code}" if code else ""
        except subprocess.TimeoutExpired:
            failure = f"timed out after {RUN_SECONDS:g} s"
        finally:
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        printed = " ".join(_tail(output.fileno()).split())
    if not failure:
        return ""
    return f"readiness check {failure}: {printed}" if printed else f"readiness check {failure}"


def _http_reason(target: str) -> str:
    from http.client import HTTPConnection, HTTPException  # noqa: PLC0415 - slow

    server, slash, path = target.partition("/")
    connection = HTTPConnection(server, timeout=ANSWER_SECONDS)
    try:
        connection.request("GET", slash + path or "/")
        status = connection.getresponse().status
    except HTTPException as error:
        return f"http:{target}: {type(error).__name__}"
    finally:
        connection.close()
    return "" if status < 400 else f"http:{target} returned status {status}"
