"""Reading the state of real processes from /proc."""

import signal
import subprocess
import sys

from cgroups import processes
from tests.support.netns import poll

EXIT_FIRST_THREAD = """
import ctypes, sys, threading
threading.Thread(target=sys.stdin.read).start()
ctypes.CDLL(None).pthread_exit(None)
"""


def test_a_process_that_has_exited_can_still_be_queried():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        process = processes.look(child.pid)
        assert process.is_alive

    assert not processes.find(process.pid, process.start).is_alive
    assert processes.cpu_ns(process.pid) == 0
    assert processes.children(process.pid) == []


def test_a_process_can_be_stopped_after_its_first_thread_has_exited():
    command = [sys.executable, "-S", "-c", EXIT_FIRST_THREAD]
    with subprocess.Popen(command, stdin=subprocess.PIPE) as child:
        try:
            poll(lambda: "Z" in processes.thread_states(child.pid))
            processes.look(child.pid).send(signal.SIGSTOP)
            poll(lambda: processes.look(child.pid).state == "T")
        finally:
            child.kill()
