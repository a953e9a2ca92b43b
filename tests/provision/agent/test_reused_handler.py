"""Requests leave the agent and its handler fit for the next request."""

import ctypes
import subprocess
import sys

from provision.agent import accounts
from tests.runner.machine import needs_root

PR_GET_DUMPABLE = 3
NOBODY = 65534
#: An agent and its handler, which work in the host's directory as one of the host's users.
TERMINATE = """
import os
from provision.agent.programs.terminate import TerminateAll
if handler := os.fork():
    os.waitpid(handler, 0)
    print("agent")
else:
    TerminateAll(users=["root"], now=True).run(os.getcwd())
    print("handler", flush=True)
"""


def test_terminating_a_hosts_processes_spares_the_agent(tmp_path):
    with subprocess.Popen(["sleep", "60"], cwd=tmp_path, start_new_session=True) as program:
        command = [sys.executable, "-c", TERMINATE]
        output = subprocess.check_output(command, cwd=tmp_path, start_new_session=True, text=True)
    assert output.split() == ["handler", "agent"]
    assert program.returncode < 0


@needs_root
def test_a_process_can_still_be_inspected_after_acting_as_another_user():
    with accounts.acting_as(NOBODY, NOBODY):
        pass
    assert ctypes.CDLL(None).prctl(PR_GET_DUMPABLE) == 1
