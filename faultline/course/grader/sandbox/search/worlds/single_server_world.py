"""Lab 2's world: a client adds two files to one server, and then three workers count them."""

from __future__ import annotations

import signal
from pathlib import Path

from faultline.course.grader.sandbox.clients.client import Client
from faultline.course.grader.sandbox.search.actions import Action, Verb, worker_name
from faultline.course.grader.sandbox.search.search_files import (
    CLIENT_FILES,
    FILES,
    AddedFile,
    InputFile,
)
from faultline.course.grader.sandbox.search.simulation.simulated_processes import Failure, Process
from faultline.course.grader.sandbox.search.worlds.world import Counts, World
from faultline.course.lab_contract import (
    QUIET_SECONDS,
    SingleServerSolution,
    find_counts,
    read_counts,
)

HOST = "h1"
WORKERS = 3


class SingleServerWorld(World):
    """A world in which Redis never fails, there are no repairs, and nothing replaces a worker."""

    patience = QUIET_SECONDS
    driver_title = "client"

    def _drive(self, _process: Process) -> None:
        solution = SingleServerSolution()
        solution.load()
        solution.connect()
        Client(self.setup.job, solution).run_batch([file.path for file in self.files])

    def _start(self) -> None:
        self.files = [AddedFile(HOST, self.setup.paths[key], FILES[key]) for key in CLIENT_FILES]
        self._start_client()

    def _start_client(self) -> None:
        client = self._start_driver(HOST, is_ready=lambda client: client.forks == WORKERS)
        self._register_workers(client)

    def __exit__(self, *exception: object) -> None:
        super().__exit__(*exception)
        usual_source = FILES[CLIENT_FILES[0]]
        if self.files and self.files[0].source != usual_source:
            _write(self.files[0].path, usual_source)

    def _has_ended(self, name: str) -> bool:
        return name in self.processes and not self.processes[name].tasks

    def _can_step(self, name: str) -> bool:
        return name in self.workers and not self._has_ended(name)

    def _apply(self, action: Action) -> bool:
        if action.verb is not Verb.ADD:
            return super()._apply(action)

        source = FILES[action.file]
        is_first_action = len(self.actions) == 1
        if action.subject != HOST or not is_first_action or not source.filler_words:
            return False
        self._start_again_with(source)
        return True

    def _start_again_with(self, source: InputFile) -> None:
        """Give the first file another text, and start the job again.

        A third file would not do, because a submission may list or count the input files itself.
        """
        self.kill_processes()
        self.drivers.clear()
        self.workers.clear()
        self.servers[HOST].restart(self.servers[HOST].empty)

        path = self.files[0].path
        self.files[0] = AddedFile(HOST, path, source)
        _write(path, source)
        with self._runner.unreported():
            self._start_client()

    def _finish(self) -> bool:
        earlier_processes = set(self.processes.values())
        workers = [self.processes.get(name) or self._process(name) for name in self.workers]

        def work_left() -> object:
            return self._unfinished() and any(worker.tasks for worker in workers)

        self._runner.run_while(work_left, self.patience)
        # No design can finish the job once the faults have ended all of its workers.
        if self._unfinished() and all(_has_died(worker) for worker in workers):
            self._process(worker_name(HOST, 1))

        self._drain(earlier_processes)
        return self._counts_become_right()

    def read(self, host: str) -> Counts:
        send = self.servers[host].ask
        stored = read_counts(send, find_counts(send, self.setup.count_key))
        if stored.mistake:
            raise Failure(stored.mistake)
        return stored.counts


def _write(path: str, source: InputFile) -> None:
    file = Path(path)
    file.write_text(source.contents(file.suffix))


def _has_died(worker: Process) -> bool:
    return bool(worker.error) or worker.returncode == -signal.SIGKILL
