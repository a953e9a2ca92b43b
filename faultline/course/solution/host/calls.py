"""Call a solution on a host, through the contract in lab_contract.py.

`Calls` gives the drivers and workers one interface to the solutions of all labs.
"""

from __future__ import annotations

import fcntl
import os
import sys
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from functools import cached_property
from pathlib import Path

import redis

from faultline.course import lab_contract
from faultline.course.lab_contract import ReplicatedSolution, Settings, SingleServerSolution
from faultline.course.solution.host import process_patches, scratch_server
from faultline.course.solution.host.program_settings import Program
from faultline.course.solution.host.records import BUSY, File, Plan, checksum


def configure(program: Program, folder: Path, plan: Plan | None) -> None:
    """Describe the job in the settings of the solution in ``folder``.

    On their own cluster, students choose the log file and how often to take a checkpoint.
    """
    settings = Settings(
        data_path=plan.pattern if plan else "",
        files=len(plan.files[program.origin]) if plan else 1,
        normal_workers=len(plan.workers[program.origin]) if plan else 1,
    )
    lab_contract.configure(folder, settings, keep=("CHECKPOINT_INTERVAL", "LOGFILE"))


def calls_for(program: Program) -> Calls:
    """Move this process into the solution's directory, and return the calls for its lab.

    Only use this in a child process, which is thrown away along with the solution's modules.
    """
    os.chdir(program.code)
    sys.path[0] = os.getcwd()
    sys.modules.pop("wc", None)  # the solution may have a module of that name
    process_patches.connect_only_to_cluster(program)
    return ReplicatedCalls(program) if program.is_replicated else SingleServerCalls(program)


class Calls(ABC):
    """What a host asks of a solution. The methods with a default only matter in some labs."""

    solution: ReplicatedSolution | SingleServerSolution

    def __init__(self, program: Program) -> None:
        self._program = program

    @abstractmethod
    def connect(self, *, is_first: bool = False) -> None:
        """Connect the loaded solution to Redis. Only the job's first connection may erase it."""

    @abstractmethod
    def counts(self) -> dict[str, int]:
        """Return the counts on the driver's server."""

    @abstractmethod
    def start_worker(self, number: int) -> None:
        """Fork the worker that has this number among the driver's workers, counting from 0."""

    def repair(self) -> None:
        raise TypeError("Only a solution of lab 5 has a read repair.")

    def catch_up(self, files: Sequence[File]) -> None:  # noqa: B027
        """Tell the solution about the files that another process has added."""

    def start_checkpoints(self) -> None:  # noqa: B027
        """Start the solution's periodic checkpoints."""

    def track_reads(self) -> None:  # noqa: B027
        """Let `is_counting` see when this process, or a worker that it forks, has a file."""

    def is_pending(self) -> bool:
        """Return whether the solution says that it has work left, whatever the queue holds."""
        return False

    def is_counting(self, files: Sequence[File]) -> bool:  # noqa: ARG002
        """Return whether a worker may still be counting a file that it has acknowledged."""
        return False


class ReplicatedCalls(Calls):
    """The calls for a solution of lab 5."""

    solution: ReplicatedSolution

    def __init__(self, program: Program) -> None:
        super().__init__(program)
        self.solution = ReplicatedSolution()

    def connect(self, *, is_first: bool = False) -> None:  # noqa: ARG002
        local = self._program.redis_address
        others = [address for address in self._program.addresses.values() if address != local]
        self.solution.connect([local, *others], has_workers=False)

    def counts(self) -> dict[str, int]:
        self.connect()
        return self.solution.get_counts(self._program.redis_address)

    def start_worker(self, number: int) -> None:  # noqa: ARG002
        self.solution.create_and_run(1)

    def repair(self) -> None:
        self.connect()
        self.solution.repair()


class SingleServerCalls(Calls):
    """The calls for a solution of labs 1 to 4."""

    solution: SingleServerSolution

    def __init__(self, program: Program) -> None:
        super().__init__(program)
        self.solution = SingleServerSolution()
        self._known_files = 0

    def connect(self, *, is_first: bool = False) -> None:
        if is_first:
            self.solution.connect()
            return

        scratch_server.start(self._program.server)
        with scratch_server.rehearsal():
            lab_contract.load_library(self._program.open_redis(), self._program.code)
            self.solution.connect()

    def catch_up(self, files: Sequence[File]) -> None:
        with scratch_server.rehearsal():
            for file in files[self._known_files :]:
                self.solution.add_file(file.path)
        self._known_files = len(files)

    def start_worker(self, number: int) -> None:
        # Some solutions name their workers by counting them.
        workers = [self.solution.create_worker() for _ in range(number + 1)]
        self.solution.start_worker(workers[number])

    def start_checkpoints(self) -> None:
        self.solution.start_checkpoints(self.solution.checkpoint_seconds())

    def is_pending(self) -> bool:
        return self.solution.reports_pending and self.solution.is_pending()

    def track_reads(self) -> None:
        """Make a worker lock BUSY from when it gets a file until it asks for another or exits."""
        execute: Callable[..., object] = redis.Redis.execute_command
        worker = threading.local()

        def tracked(client: redis.Redis, name: str, *words: object, **options: object) -> object:
            if name.upper() != "XREADGROUP":
                return execute(client, name, *words, **options)

            worker.lock = None  # this closes the file
            entries = execute(client, name, *words, **options)
            if entries:
                worker.lock = (self._program.notes / BUSY).open("a")
                fcntl.flock(worker.lock, fcntl.LOCK_SH)
            return entries

        setattr(redis.Redis, "execute_command", tracked)  # noqa: B010

    def is_counting(self, files: Sequence[File]) -> bool:
        """Return True if a worker is still busy with a file, and the counts are not exact yet.

        An empty queue does not rule that out, because lab 1 may acknowledge a file on reading it.
        """
        if not self._is_any_worker_busy():
            return False
        return checksum(self.counts()) != sum(file.checksum for file in files)

    def _is_any_worker_busy(self) -> bool:
        with (self._program.notes / BUSY).open("a") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return True
        return False

    def counts(self) -> dict[str, int]:
        self.solution.doing = "reading the sorted set of counts"
        send = self._undecoded_redis.execute_command
        key = lab_contract.find_counts(send, lab_contract.counts_key(self._program.code))
        stored = lab_contract.read_counts(send, key)
        if stored.mistake:
            raise ValueError(stored.mistake)
        return stored.counts

    @cached_property
    def _undecoded_redis(self) -> redis.Redis:
        return self._program.open_redis(decode=False)
