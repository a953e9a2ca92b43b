"""Enforce the sandbox's resource limits and record which ones a submission hits."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import psutil

from faultline.course.grader.sandbox.captured_output import Output
from faultline.course.grader.sandbox.installation import HOME, variables
from faultline.course.grader.sandbox.redis_service import FOLDER
from faultline.course.grader.sandbox.sandbox_messages import Task
from faultline.course.grader.sandbox.user_processes import as_user, owner, processes, select, survey

FOLDERS = (HOME, Path("/tmp"), Path("/dev/shm"), FOLDER)  # noqa: S108 - inside the sandbox


class Limits:
    """Tracks a submission's resource usage.

    ``memory`` is the peak combined memory use of the submission and Redis, in bytes.
    """

    def __init__(self, task: Task) -> None:
        self._task = task
        self._reached: set[str] = set()
        self._too_many_processes = f"to run more than {task.processes} processes and threads"
        self.memory = 0

    def start(self, *command: object, stdin: int, stdout: int) -> subprocess.Popen[bytes]:
        """Start one of the submission's programs, as its user and within the limits."""
        task = self._task
        limits = {"nproc": task.processes, "fsize": task.disk, "cpu": int(task.seconds) + 1}
        options = [f"--{name}={value}" for name, value in limits.items()]
        # The grader has to outrun the submission, except in the search, which stops time.
        nice = [] if task.test.is_search else ["nice"]
        return subprocess.Popen(
            as_user(task.user, *nice, "prlimit", "--core=0", *options, *command),
            cwd=HOME,
            env=variables(),
            stdin=stdin,
            stdout=stdout,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )

    def poll(self, of_submission: list[psutil.Process]) -> str:
        """Sample resource usage. Return why the submission must be stopped, or "" to continue."""
        task = self._task
        of_redis = processes(task.user + 1)
        self.memory = max(self.memory, _memory(of_submission + of_redis))

        if _threads(task.user) >= task.processes:
            self._reached.add(self._too_many_processes)
        for folder in FOLDERS:
            if not os.statvfs(folder).f_bavail:
                self._reached.add(f"to write more than {task.disk >> 20} MB to {folder}")

        if self.memory > task.memory:
            return f"The submission and Redis used more than {task.memory >> 20} MB of memory."
        return ""

    def refused(self, *outputs: Output) -> list[str]:
        """List the actions that the sandbox blocked."""
        refused = self._reached | _escape_attempts()
        # Polling can miss a brief spike in the number of processes.
        if any(output.could_not_fork for output in outputs):
            refused.add(self._too_many_processes)
        return sorted(refused)


def _memory(running: list[psutil.Process]) -> int:
    """Return the total memory usage of the processes in bytes, counting shared pages only once."""
    return sum(survey(running, lambda process: process.memory_full_info().pss).values())


def _threads(user: int) -> int:
    """Count a user's threads, including zombies, as the kernel does for the process limit."""
    of_user = select(psutil.process_iter(), lambda process: owner(process) == user)
    return sum(survey(of_user, psutil.Process.num_threads).values())


def _escape_attempts() -> set[str]:
    """Detect attempts to reach other hosts, using the kernel's OutNoRoutes counter."""
    lines = Path("/proc/thread-self/net/snmp").read_text().splitlines()
    names, values = (line.split() for line in lines if line.startswith("Ip:"))
    counters = dict(zip(names, values, strict=True))
    return {"to reach other hosts"} if int(counters["OutNoRoutes"]) else set()
