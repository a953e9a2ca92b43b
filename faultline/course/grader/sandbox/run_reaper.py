"""Keep track of a run's processes, and make sure that none of them outlives the run.

The sandbox's entry point forks. The child performs the run, and the parent becomes its *reaper*,
which adopts any process whose parent exits. Every process of the run therefore remains a descendant
of the reaper, even if it daemonizes, and no other process is one. That lets the grader find its own
processes on a machine that it shares, whichever user they run as.
"""

from __future__ import annotations

import ctypes
import os
import signal
import sys
from typing import NoReturn

import psutil

from cgroups import processes
from provision.agent.programs.process_tree import ProcessTree
from provision.agent.programs.reaper import adopt_orphans, exit_with
from provision.own_namespaces import PR_SET_PDEATHSIG

AWAITED = {signal.SIGCHLD, signal.SIGTERM}
#: The process that imports this module is the one that stays behind in `fork`.
PID = os.getpid()
_reaper = psutil.Process(PID)


def fork() -> None:
    """Fork, and return in the child. The parent stays behind as the reaper.

    The reaper ends the run if it receives SIGTERM, or if the process that started it dies.
    """
    if not adopt_orphans():
        sys.exit("This kernel does not support subreapers, which the grader needs to clean up.")

    signal.pthread_sigmask(signal.SIG_BLOCK, AWAITED)
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGTERM)
    if grader_pid := os.fork():
        _supervise(grader_pid)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, AWAITED)


def _supervise(grader_pid: int) -> NoReturn:
    try:
        exit_code = _wait_for_grader(grader_pid)
    finally:
        _kill_descendants()
    exit_with(exit_code)


def _wait_for_grader(grader_pid: int) -> int:
    """Reap children until the grader exits or we are told to stop, and return an exit code."""
    while signal.sigwait(AWAITED) == signal.SIGCHLD:
        # One signal can stand for several children.
        while True:
            pid, status = os.waitpid(-1, os.WNOHANG)
            if pid == grader_pid:
                return os.waitstatus_to_exitcode(status)
            if not pid:
                break
    return -signal.SIGTERM


def _kill_descendants() -> None:
    """Kill and reap all processes of the run. The kernel knows best whether any are left."""
    tree = ProcessTree(processes.look(PID), with_top=False)
    while True:
        try:
            pid, _ = os.waitpid(-1, os.WNOHANG)
        except ChildProcessError:
            return
        if not pid:
            tree.kill()


def all_processes() -> list[psutil.Process]:
    """Return the processes of this run, including the grader. Parents come before children."""
    return _reaper.children(recursive=True)
