"""Find and kill the processes that the commands of custom faults have started.

They do not run under supervisord, and may outlive the agent or leave its process group. Each one
therefore carries its host and its fault's ID in an environment variable.
"""

import os
import signal
from contextlib import suppress

from cgroups import processes
from cgroups.processes import Process
from faultline_common.waiting import attempts
from provision.agent import accounts
from provision.agent.programs import process_tree
from provision.agent.programs.launch import FAULT_VARIABLE


def environment(folder: str, fault_id: str) -> dict[str, str]:
    """Return the environment for a fault's command."""
    return {**os.environ, FAULT_VARIABLE: f"{folder}:{fault_id}"}


def kill(folder: str, fault_id: str = "") -> None:
    """Kill the processes of one fault, or of all faults on the host if `fault_id` is empty.

    Raises TimeoutError if any survive.
    """
    for _ in attempts(process_tree.EFFECT_SECONDS, process_tree.POLL_SECONDS):
        marked = []
        for process in processes.all_processes():
            its_folder, _, its_fault_id = _mark_of(process).rpartition(":")
            if its_folder == folder and fault_id in ("", its_fault_id):
                marked.append(process)
        if not marked:
            return

        for process in marked:
            process.send(signal.SIGKILL)
    raise TimeoutError(f"SIGKILL had no effect on {process_tree.named(marked)}.")


def _mark_of(process: Process) -> str:
    """Return the value of a process's FAULT_VARIABLE, or "" if it has none."""
    variables: list[bytes] = []
    with suppress(OSError):  # it has exited, or its user is not mapped into our namespace
        owner = os.stat(f"/proc/{process.pid}")
        # In a container, root cannot inspect another user's process.
        with accounts.acting_as(owner.st_uid, owner.st_gid):
            variables = processes.read(process.pid, "environ").split(b"\0")

    for variable in variables:
        name, _, value = os.fsdecode(variable).partition("=")
        if name == FAULT_VARIABLE:
            return value
    return ""
