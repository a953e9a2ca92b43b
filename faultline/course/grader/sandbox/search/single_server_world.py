"""Lab 2's world: a client adds two files to one server, and then three workers count them."""

from __future__ import annotations

import signal

from faultline.course.grader.sandbox.search.actions import worker_name
from faultline.course.grader.sandbox.search.redis_protocol import pairs
from faultline.course.grader.sandbox.search.search_files import CLIENT_FILES, FILES, AddedFile
from faultline.course.grader.sandbox.search.simulated_processes import Process
from faultline.course.grader.sandbox.search.world import Counts, World

HOST = "h1"
WORKERS = 3


class SingleServerWorld(World):
    """A world in which Redis never fails, there are no repairs, and nothing replaces a worker."""

    patience = 90.0

    def _drive(self, _process: Process) -> None:
        client = self.setup.client
        vars(client)["start_checkpoints"] = lambda _: None  # Redis does not fail in this lab
        worker_class, storage_class = client.load_classes()
        client.batch(worker_class, storage_class(), [file.path for file in self.files])

    def _start(self) -> None:
        self.files = [AddedFile(HOST, self.setup.paths[key], FILES[key]) for key in CLIENT_FILES]
        client = self._start_driver(HOST, is_ready=lambda client: client.forks == WORKERS)
        self._register_workers(client)

    def _can_step(self, name: str) -> bool:
        has_ended = name in self.processes and not self.processes[name].tasks
        return name in self.workers and not has_ended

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
        """Return the counts in the only sorted set, or else in the one that the settings name."""
        server = self.servers[host]
        _, sorted_sets = server.ask("SCAN", 0, "COUNT", 10_000, "TYPE", "zset")
        key = sorted_sets[0] if len(sorted_sets) == 1 else self.setup.count_key.encode()
        if key not in sorted_sets:
            return {}

        rows = pairs(server.ask("ZRANGE", key, 0, -1, "WITHSCORES"))
        counts = {word.decode(errors="replace"): round(float(score)) for word, score in rows}
        return {word: count for word, count in counts.items() if count}


def _has_died(worker: Process) -> bool:
    return bool(worker.error) or worker.returncode == -signal.SIGKILL
