"""Faults that are specific to the word count: crashing a worker and wiping Redis."""

import json
import os
import re
import signal
from contextlib import suppress
from pathlib import Path
from typing import ClassVar

from cgroups import processes
from faultline_common.files import atomic_file
from provision.agent import accounts, system_commands
from provision.agent.fault_records import Firing, Record
from provision.agent.faults import program_faults
from provision.agent.faults.fault import Fault, LoggedFiring
from provision.agent.programs import process_tree, supervisord
from provision.agent.protocol import Request

#: What a worker logs just before it crashes (see wc/worker/crash_points.py).
CRASH_LINE = re.compile(rb" crash point [a-z-]*$")


class ArmCrashPoint(Fault):
    """Write a file that tells a worker to crash at a specific point in its code.

    The file is written as the worker user, so that root cannot be tricked into following a symlink.
    The crash points are defined in wc/worker/crash_points.py.
    """

    survives_reboot: ClassVar[bool] = True

    worker: str
    user: str
    at: str
    probability: float
    once: bool

    def inject(self, folder: str, record: Record) -> None:
        order = {"at": self.at, "probability": self.probability, "once": self.once}
        with accounts.acting_as(*accounts.ids(self.user)):
            atomic_file.write(self._file(folder), json.dumps(order), mode=0o600)
        self._notify(folder)

    def heal(self, folder: str, record: Record) -> None:
        self._file(folder).unlink(missing_ok=True)
        self._notify(folder)

    def firing(self, folder: str) -> Firing | None:
        """A worker that is to crash only once deletes its file just before it does."""
        file = self._file(folder)
        if not self.once or os.path.lexists(file):
            return None

        with suppress(OSError):  # the host's files may have been deleted
            return Firing(f"crashed at '{self.at}'", at=file.parent.stat().st_mtime)
        return None

    def _file(self, folder: str) -> Path:
        return Path(folder, "crash", f"{self.worker}.json")

    def _notify(self, folder: str) -> None:
        """Signal the worker to reread its crash point file.

        A worker that is still starting is skipped, because SIGUSR1 would kill it. It will read the
        file anyway once it has installed its signal handler.
        """
        with suppress(OSError):
            worker = supervisord.main_process(folder, self.worker)
            is_worker = "wc.worker" in processes.command_line(worker.pid)  # not supervisord's fork
            if is_worker and processes.has_signal(worker.pid, "SigCgt", signal.SIGUSR1):
                worker.send(signal.SIGUSR1)


class ListCrashes(Request[set[LoggedFiring]]):
    """Find the crashes that this host's workers have logged."""

    def run(self, folder: str) -> set[LoggedFiring]:
        crashes = set()
        for log in Path(folder, "log").glob("worker-*.log*"):
            worker, _, _ = log.name.partition(".")  # as in "worker-0.log.1"
            with suppress(FileNotFoundError), log.open("rb") as lines:  # it may have been rotated
                for line in filter(CRASH_LINE.search, lines):
                    crashes.add(LoggedFiring(target=worker, text=line.decode(errors="replace")))
        return crashes


class HasRunningJob(Request[bool]):
    """Tell whether the workers have anything to do, which decides what a fault's hint says."""

    def run(self, folder: str) -> bool:
        return any(
            _is_running(spec.parent) for spec in Path(folder, "jobs").glob("[!.]*/spec.json")
        )


def _is_running(job: Path) -> bool:
    """Changing a job's files reopens it, which makes its manifest newer than its outcome."""
    return _modified_ns(job / "outcome.json") <= _modified_ns(job / "manifest.jsonl")


def _modified_ns(file: Path) -> int:
    with suppress(FileNotFoundError):
        return file.lstat().st_mtime_ns
    return 0


class WipeRedis(Fault):
    """Delete the Redis data files and the saved results, then kill Redis.

    Redis and any checkpoint process are paused first so that they cannot write new files. This
    guarantees that Redis restarts empty, and that the host cannot restore it from its own disk.
    """

    user: str

    def prepare(self, folder: str) -> list[int]:
        return program_faults.identify(folder, "redis")

    def inject(self, folder: str, record: Record) -> None:
        redis = program_faults.target(record)
        process_tree.of(redis, with_children=True).pause()

        uid, gid = accounts.ids(self.user)
        # The process that records the log's checksums may still create a file, which makes the
        # first pass fail. It cannot do so again, because the log is gone by then.
        with suppress(OSError):
            system_commands.empty_folder(f"{folder}/redis/", uid, gid)
        _empty_durably(f"{folder}/redis/", uid, gid)

        saved_results = f"{folder}/jobs/.results"  # see wc/protocol/holdings.py
        if os.path.isdir(saved_results):
            owner = os.stat(f"{folder}/jobs")
            _empty_durably(saved_results, owner.st_uid, owner.st_gid)

        self.heal(folder, record)  # kills Redis, which supervisord then restarts

    def heal(self, folder: str, record: Record) -> None:
        process_tree.kill_program(program_faults.recorded_process(record), with_children=True)


def _empty_durably(directory: str, uid: int, gid: int) -> None:
    system_commands.empty_folder(directory, uid, gid)
    atomic_file.sync(Path(directory))
