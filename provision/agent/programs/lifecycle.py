"""Have supervisord stop a program, and wait until none of its processes is left. Runs as root.

    python -m faults.host.halt FOLDER NAME [--kill]

With --kill the program gets no chance to act on its end. Exit codes: 0 done, also if it did not
run; 1 a process does not die, or supervisord does not answer.
"""

from __future__ import annotations

import re
import signal
import sys
import time

from . import family, supervised

POLL_SECONDS = 0.01
#: Seconds after which a reaper that has not killed its program is helped: it may be slowed.
PATIENCE_SECONDS = family.STOP_SECONDS + 1


def begin(data: str, name: str) -> None:
    """Ask for the stop, which begins with SIGTERM. Raises OSError."""
    # supervisord refuses it between an exit and the next start.
    while b"NOT_RUNNING" in supervised.call(data, "stopProcess", name, False):
        if re.search(rb">(STOPPED|STOPPING|FATAL|UNKNOWN)<", _info(data, name)):
            return
        time.sleep(POLL_SECONDS)


def finish(data: str, name: str, seconds: float = PATIENCE_SECONDS) -> None:
    """Wait until the stop is done; kill what is left after `seconds`. Raises OSError."""
    deadline, is_told = time.monotonic() + seconds, False
    while b">STOPPING<" in _info(data, name):
        if time.monotonic() >= deadline:
            _send(signal.SIGKILL, data, name)
        else:
            is_told = is_told or _tell_reaper(data, name)
        time.sleep(POLL_SECONDS)


def _tell_reaper(data: str, name: str) -> bool:
    """Repeat SIGTERM, which is lost if supervisord has only just forked. False without a reaper."""
    main = family.look(supervised.find(data, name))
    if not main or not family.is_reaper((reaper := family.of(main).top).pid):
        return False
    reaper.send(signal.SIGTERM)
    return True


def _info(data: str, name: str) -> bytes:
    return supervised.call(data, "getProcessInfo", name)


def _send(number: signal.Signals, data: str, name: str) -> None:
    if main := family.look(supervised.find(data, name)):
        family.send(number, main.pid, main.start)


def main(data: str, name: str, *options: str) -> None:
    # If it were killed first, supervisord would start it again; paused, it cannot handle SIGTERM.
    if kills := "--kill" in options:
        _send(signal.SIGSTOP, data, name)
    begin(data, name)
    finish(data, name, 0 if kills else PATIENCE_SECONDS)


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except OSError as error:
        sys.exit(str(error))
