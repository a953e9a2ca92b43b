"""A client's parent process, which restarts the client whenever a fault kills it.

See provision/agent/faults/clients.py for the faults.
"""

from __future__ import annotations

import mmap
import os
import pickle
import signal
import sys

from faultline.history.journal import Journal
from faultline.history.recording import clock
from faultline.testing.clients import process
from provision.agent.programs.process_tree import KILL_PROGRAM
from provision.agent.programs.reaper import adopt_orphans, exit_with


def main() -> None:
    """Read a client's settings from stdin, run the client, and exit with the same status."""
    signal.pthread_sigmask(signal.SIG_BLOCK, {KILL_PROGRAM})
    adopt_orphans()
    name, host, control, shared = pickle.load(sys.stdin.buffer)  # noqa: S301 - trusted input
    journal = Journal(os.dup(shared.journal))
    counter = memoryview(mmap.mmap(-1, 8)).cast("Q")  # shared memory, which survives a restart
    while client := os.fork():
        while (ended := os.wait())[0] != client:
            pass
        code = os.waitstatus_to_exitcode(ended[1])
        if not (signal.sigtimedwait({KILL_PROGRAM}, 0) and code == -signal.SIGKILL):
            exit_with(code)
        journal.end_running(f"{name}:", round(clock() - shared.zero, 6), process.KILLED)
        os.write(2, b"faultline: restarting the client after a kill\n")
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {KILL_PROGRAM})
    process.run(name, host, control, shared, counter)
