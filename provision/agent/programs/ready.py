"""Wait for the programs on this host to become ready, and diagnose any that do not."""

import os
import socket
import time
from collections.abc import Mapping
from contextlib import suppress

from msgspec import Struct

from cgroups import processes
from faultline_common.waiting import Deadline
from provision.agent import history
from provision.agent.programs import process_tree, short_commands, supervisord
from provision.agent.programs.deferral import is_deferred
from provision.agent.programs.lifecycle import ReadOutput
from provision.agent.programs.supervisord import ProgramInfo
from provision.agent.protocol import Request

#: The time limits for a network check and for a check script.
ANSWER_SECONDS = 2.0
RUN_SECONDS = 10.0
POLL_SECONDS = 0.05
#: Workers take long to start, so they are polled less often.
WORKER_POLL_SECONDS = 0.2
#: For this long after a restart, the not-ready reason includes the time of the last exit.
RECENT_SECONDS = 10
#: The maximum amount of program output to include in a not-ready reason.
OUTPUT_BYTES = 300
#: What a program's start script prints if its command is misspelt.
NOT_FOUND = "no such program on this host"


class ProcessUsage(Struct):
    """A program's main process, and the CPU time that it has used so far."""

    pid: int
    cpu_seconds: float


class NotReady(Struct):
    """The reason why a program is not ready.

    `ended_at` is the time at which the program exited, or 0 if it has not exited recently.
    `is_final` is True if the last attempt failed in a way that only the user can fix.
    `process` is None if the program is down or paused.
    """

    reason: str
    ended_at: int
    is_final: bool
    process: ProcessUsage | None = None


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
        began = time.time()
        not_ready = self._wait(folder)
        if self.steady and not not_ready:
            time.sleep(1)
            return _exited_since(folder, began)
        return not_ready

    def _wait(self, folder: str) -> dict[str, NotReady]:
        """Wait up to `seconds` for every check to pass. Return the programs that are not ready."""
        deadline = Deadline(self.seconds)
        checks = self.checks
        while True:
            began = time.monotonic()
            failures = _examine_all(folder, checks)
            if not failures or deadline.has_passed:
                return failures

            checks = {name: checks[name] for name in failures}  # repeat only the failed ones
            pause = WORKER_POLL_SECONDS if "worker" in checks.values() else POLL_SECONDS
            cost = min(time.monotonic() - began, WORKER_POLL_SECONDS)  # leave the program some CPU
            time.sleep(max(pause, cost))

            # Trying a port costs far less than asking supervisord and reading the log.
            while not deadline.has_passed and all(map(_is_port_closed, checks.values())):
                time.sleep(POLL_SECONDS)

    def timeout(self) -> float:
        return self.seconds + 120


def _not_ready(reason: str, ended_at: int = 0, *, is_final: bool = False) -> NotReady:
    if ended_at:
        reason += f" (last exited at {time.strftime('%H:%M:%S', time.localtime(ended_at))})"
    return NotReady(reason=reason, ended_at=ended_at, is_final=is_final)


def _exited_since(folder: str, since: float) -> dict[str, NotReady]:
    exits = history.parse(history.read(folder, "exits"))
    return {
        event["process"]: _not_ready("does not run", int(event["at"]))
        for event in exits
        if event["at"] >= since
    }


def _examine_all(folder: str, checks: Mapping[str, str]) -> dict[str, NotReady]:
    """Return the programs that are not ready, using a single call to supervisord."""
    try:
        programs = supervisord.programs(folder) if checks else []
    except OSError as error:
        return dict.fromkeys(checks, _not_ready(str(error)))

    not_ready = {}
    for name, check in checks.items():
        if problem := _examine(folder, programs, name, check):
            not_ready[name] = problem
    return not_ready


def _examine(folder: str, programs: list[ProgramInfo], name: str, check: str) -> NotReady | None:
    """Return why a program is not ready, or None if it is ready."""
    try:
        program = supervisord.find(programs, name)
    except OSError as error:
        return _not_ready(str(error))

    main = process_tree.main_process(program["pid"])
    if program["pid"] and main.state in process_tree.STOPPED:
        return _not_ready("is paused")  # the kernel still accepts connections for it

    reason = _reason(folder, program, name, check)
    return _diagnose(folder, program, name, main.pid, reason) if reason else None


def _diagnose(folder: str, program: ProgramInfo, name: str, main_pid: int, reason: str) -> NotReady:
    """Add a program's last exit and CPU time to the reason why it is not ready."""
    ended_at = _recent_exit(program)
    if ended_at:
        last_line = _last_line(folder, name)
        if last_line.endswith(NOT_FOUND):  # the command is misspelt, so waiting will not help
            return _not_ready(last_line, ended_at, is_final=True)

    not_ready = _not_ready(reason, ended_at)
    if program["pid"]:
        cpu_seconds = processes.cpu_ns(main_pid) / 1e9
        not_ready.process = ProcessUsage(pid=main_pid, cpu_seconds=cpu_seconds)
    return not_ready


def _reason(folder: str, program: ProgramInfo, name: str, check: str) -> str:
    """Describe what a program still has to do, or return "" if it passes its check."""
    if not program["pid"]:
        return "does not run"

    prepared_at = _prepared_at(folder, program, name)
    was_prepared_since_start = prepared_at >= program["start"]
    if not was_prepared_since_start:
        if is_deferred(folder, name):
            return "is waiting for the programs that are listed before it"
        return "is still unpacking files or running init"

    if check == "worker" and not _has_pid_file(folder, program):
        return "has not finished starting"
    if check in ("", "worker"):  # these programs only have to stay up
        return "" if _has_run_for_a_second(program, prepared_at) else "has just started"
    return _check(folder, name, check)


def _has_run_for_a_second(program: ProgramInfo, prepared_at: float) -> bool:
    """Return True if a program has been up for a second, not counting its preparation."""
    was_just_prepared = 0 <= time.time() - prepared_at < 1
    return program["statename"] == "RUNNING" and not was_just_prepared


def _prepared_at(folder: str, program: ProgramInfo, name: str) -> float:
    """Return when prepare.py last finished for a user's program, or when a built-in one started."""
    try:
        return os.lstat(f"{folder}/programs/{name}.state").st_mtime
    except FileNotFoundError:
        return program["start"]


def _recent_exit(program: ProgramInfo) -> int:
    """Return when a program last exited, or 0 if it has not exited recently."""
    if program["pid"]:
        # supervisord restarts a program without a delay if it lasted for a second, as even a
        # failing start script does on a busy host. It may never be seen without a process.
        has_exited = time.time() - program["start"] < RECENT_SECONDS
    else:
        has_exited = program["statename"] in ("BACKOFF", "EXITED")
    return program["stop"] if has_exited else 0


def _has_pid_file(folder: str, worker: ProgramInfo) -> bool:
    """Return True if a worker has written its PID file since it started.

    The worker user controls the path, so only the file's modification time is read.
    """
    with suppress(OSError):
        written = os.lstat(f"{folder}/jobs/.workers/{worker['name']}").st_mtime
        return written >= worker["start"]
    return False


def _last_line(folder: str, name: str) -> str:
    """Return the last line that a program has logged since it was last started on request."""
    output = ReadOutput(program=name).run(folder)
    _, _, last_line = output.strip().rpartition("\n")
    return last_line[-OUTPUT_BYTES:]


def answers(folder: str, name: str, check: str) -> bool:
    """Return True if a program has a network check, and passes it."""
    return check.startswith(("tcp:", "http:")) and not _check(folder, name, check)


def _is_port_closed(check: str) -> bool:
    """Return True if a check is for a port, and that port refuses connections."""
    kind, _, target = check.partition(":")
    if kind not in ("tcp", "http"):
        return False

    server, _, _path = target.partition("/")
    try:
        _tcp_reason(server, POLL_SECONDS)
    except OSError as error:
        return isinstance(error, ConnectionRefusedError)
    return False


def _check(folder: str, name: str, check: str) -> str:
    """Run a script, HTTP or TCP check. Return the reason for failure, or "" on success."""
    kind, _, target = check.partition(":")
    try:
        if kind == "run":
            return _run_reason(folder, name)
        if kind == "http":
            return _http_reason(target)
        return _tcp_reason(target)
    except OSError as error:
        return f"{check}: {error.strerror or error}"


def _tcp_reason(target: str, seconds: float = ANSWER_SECONDS) -> str:
    """Return "" if ADDRESS:PORT accepts a connection. Raises OSError if it does not."""
    address, _, port = target.rpartition(":")
    socket.create_connection((address, int(port)), seconds).close()
    return ""


def _run_reason(folder: str, name: str) -> str:
    """Run a program's readiness script. Return the reason for failure, or "" on success."""
    failure, output = short_commands.run(["/bin/sh", f"{folder}/etc/{name}.ready.sh"], RUN_SECONDS)
    if not failure:
        return ""

    printed = " ".join(output[-OUTPUT_BYTES:].split())
    return f"readiness check {failure}: {printed}" if printed else f"readiness check {failure}"


def _http_reason(target: str) -> str:
    from http.client import HTTPConnection, HTTPException  # noqa: PLC0415 - slow

    server, _, path = target.partition("/")
    connection = HTTPConnection(server, timeout=ANSWER_SECONDS)
    try:
        connection.request("GET", f"/{path}")
        status = connection.getresponse().status
    except HTTPException as error:
        return f"http:{target}: {type(error).__name__}"
    finally:
        connection.close()
    return "" if status < 400 else f"http:{target} returned status {status}"
