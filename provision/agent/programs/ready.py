"""Wait until the user's own programs are ready on this host.

    python -m faults.host.ready SECONDS FOLDER CHECK...

A CHECK is NAME, which must run for a second, NAME=tcp:ADDRESS:PORT, which must take connections,
NAME=http:ADDRESS:PORT/PATH, which must answer with a code below 400, or NAME=run, whose script must
succeed. It prints a JSON object with the reason for each program that is not ready after SECONDS.
Exit codes: 0 all are ready, 1 some are not.
"""

from __future__ import annotations

import json
import os
import re
import signal
import socket
import sys
import time
from contextlib import suppress

from . import family, processes, supervised

ANSWER_SECONDS, RUN_SECONDS, POLL_SECONDS = 2.0, 10.0, 0.05
#: For so many seconds after a new start, a reason says when the program ended.
RECENT_SECONDS = 10
#: Most bytes of a program's output in a reason.
OUTPUT_BYTES = 300
NOT_FOUND = "no such program on this host"


def reason(data: str, check: str) -> str:
    """Return the reason why a program is not ready, or ""."""
    name, _, where = check.partition("=")
    try:
        answer = supervised.call(data, "getProcessInfo", name).decode(errors="replace")
    except OSError as error:
        return str(error)
    info = dict(re.findall(r"<name>(\w+)</name>\s*<value><\w+>([^<]*)<", answer))
    pid, start, stop = (int(info.get(key, 0)) for key in ("pid", "start", "stop"))
    state = info.get("statename")
    ended = f"; it ended at {time.strftime('%H:%M:%S', time.localtime(stop))}"
    if not pid and state in ("BACKOFF", "EXITED"):
        return _not_found(f"{data}/log/{name}.log") or f"does not run{ended}"
    if not pid:
        return "does not run"
    if processes.state(family.main_process(pid))[0] in "Tt":
        return "is paused"  # the kernel still takes connections for it
    begun = float(start)
    with suppress(FileNotFoundError):  # only the user's own programs have it (prepare.py)
        begun = os.lstat(f"{data}/programs/{name}.state").st_mtime
    if begun < start:
        text = "is being prepared: its files, and init"
    elif where:
        text = _check(data, name, where)
    else:
        text = "has just started" * (state != "RUNNING" or 0 <= time.time() - begun < 1)
    return text + ended if text and stop and time.time() - start < RECENT_SECONDS else text


def _not_found(log: str) -> str:
    """Return a log's last line if it is the start script's about a misspelt command, or ""."""
    with suppress(OSError), open(log, "rb") as file:
        line = _end(file.fileno()).rpartition("\n")[2]
        return line if line.endswith(NOT_FOUND) else ""
    return ""


def _end(file: int) -> str:
    start = max(0, os.fstat(file).st_size - OUTPUT_BYTES)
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
    """Run a program's check, whose script changes the user; end what it has left running."""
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
            failure = f"ends with exit code {code}" if code else ""
        except subprocess.TimeoutExpired:
            failure = f"has not ended after {RUN_SECONDS:g} s"
        finally:
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        printed = " ".join(_end(output.fileno()).split())
    return failure and f"its check {failure}{': ' * bool(printed)}{printed}"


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
    return "" if status < 400 else f"http:{target}: answers {status}"


def main(seconds: str, data: str, *checks: str) -> int:
    deadline = time.monotonic() + float(seconds)
    waiting, reasons = list(checks), {}
    while True:
        reasons = {check: text for check in waiting if (text := reason(data, check))}
        waiting = list(reasons)
        if not waiting or time.monotonic() >= deadline:
            break
        time.sleep(POLL_SECONDS * (4 if any(check.endswith("=run") for check in waiting) else 1))
    named = {check.partition("=")[0]: text for check, text in reasons.items()}
    print(json.dumps(named))
    for name, text in named.items():
        sys.stderr.write(f"{name}: {text}\n")
    return 1 if reasons else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
