"""Hand out runs to as many clusters as the machine can carry, and collect their results."""

from __future__ import annotations

import math
import warnings
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from logging import LogRecord
from multiprocessing.connection import wait
from typing import NamedTuple, Self

from cgroups import own_limits
from faultline.history.findings import Finding
from faultline.history.recording import LOG, clock
from faultline.testing.chaos.copies.doubts import must_repeat_alone, unless_too_busy
from faultline.testing.chaos.copies.machine_load import BUSY_LOAD, MachineLoad, most_clusters
from faultline.testing.chaos.copies.worker import Call, Cancel, Failed, Order, Ready, Worker
from faultline.testing.chaos.nemesis import Show
from faultline.testing.chaos.scenario import Planned
from faultline.testing.chaos.scenario_runner import PROBATION_SECONDS, Played, Workload, play
from faultline.testing.cluster_copy import obstacle_to_copying
from faultline_common.reporting.exit_codes import CommandError
from faultline_common.reporting.result import Listener
from faultline_common.wording import sentence
from provision.connect.factory import capabilities
from provision.inventory.inventory_file import load
from provision.inventory.renaming import renamed

#: Provisioning a copy keeps this many cores busy. More copies at once would only delay the runs.
CORES_TO_PROVISION = 2
POLL_SECONDS = 0.1


class Task(NamedTuple):
    """A run to play. ``title`` is a phrase such as "run 2 of 10", and ``show`` gets its stages."""

    plan: Planned
    title: str
    show: Show = lambda _: None
    probation: float = PROBATION_SECONDS
    is_replay: bool = False  # of a failure that has already been confirmed


class Finished(NamedTuple):
    """The result of the task with this ``number``, and how long it took."""

    number: int
    task: Task
    played: Played
    seconds: float


class _Started(NamedTuple):
    number: int
    task: Task
    began: float
    batch: _Batch
    played: Played | None = None


@dataclass
class _Batch:
    """The runs of one call to `play_each`. The ``doubtful`` ones must be repeated alone."""

    waiting: deque[int]
    running: int = 0
    finished: deque[Finished] = field(default_factory=deque)
    doubtful: deque[_Started] = field(default_factory=deque)


class ClusterPool:
    """The workload's cluster, and the copies of it that are made as needed during a `with` block.

    ``jobs`` is the number of clusters to use, or None to let the machine's load decide.
    """

    def __init__(self, workload: Workload, jobs: int | None, listener: Listener) -> None:
        self.workload = workload
        #: The most runs that have been played at the same time.
        self.most_at_once = 1
        self._listener = listener
        self._limit = _limit(workload, jobs, listener)
        self._follows_load = jobs is None
        self._most_starting = max(1, int(own_limits.cores()) // CORES_TO_PROVISION)
        self._load = MachineLoad()
        self._workers: list[Worker] = []
        self._dismissed: list[Worker] = []
        self._runs: dict[Worker, _Started] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        """Interrupt any runs, and wait until their faults are healed and the copies are gone."""
        for worker in list(self._workers):
            self._dismiss(worker)
        self._load.close()
        for worker in self._dismissed:
            worker.await_exit()

    def play_each(self, count: int, task_for: Callable[[int], Task | None]) -> Iterator[Finished]:
        """Play ``count`` runs, and yield each one as it ends.

        ``task_for`` gets the number of a run, from 0, just before it starts, and may return None to
        skip it. If the caller stops iterating, the runs in progress are cancelled.
        Raises CommandError if a run cannot start.
        """
        __tracebackhide__ = True
        batch = _Batch(deque(range(count)))
        try:
            while batch.waiting or batch.running or batch.finished or batch.doubtful:
                if batch.finished:
                    yield batch.finished.popleft()
                elif batch.doubtful and self._is_at_rest():
                    yield self._repeat_alone(batch.doubtful.popleft())
                elif batch.doubtful or not batch.waiting:
                    self._listen()
                elif not self._workers and (count == 1 or self._limit == 1):
                    number = batch.waiting.popleft()
                    if task := task_for(number):
                        yield self._play_here(number, task)
                else:
                    self._start_a_run(batch, task_for)
        finally:
            for worker, run in self._runs.items():
                if run.batch is batch:
                    worker.send(Cancel())

    def _is_at_rest(self) -> bool:
        return not self._runs and all(worker.cluster for worker in self._workers)

    def _play_here(self, number: int, task: Task) -> Finished:
        """Play a run in this process, on the original cluster."""
        __tracebackhide__ = True
        began = clock()
        try:
            played = play(self.workload, task.plan, task.show, task.probation)
        except CommandError as error:
            error.add_note(f"This happened in {task.title}.")
            raise

        played = unless_too_busy(played, self._load.since(began))
        return Finished(number, task, played, clock() - began)

    def _repeat_alone(self, run: _Started) -> Finished:
        """Play a run again while the copies are idle. If it passes, keep the failure as a note."""
        __tracebackhide__ = True
        title = run.task.title
        was_busy = self._load.since(run.began) > BUSY_LOAD
        self._listener.say(f"repeating {title} alone, in case the other runs made it fail")
        finished = self._play_here(run.number, run.task)
        if not (run.played and finished.played.verdict):
            return finished

        if was_busy and self._follows_load:
            self._use_fewer_copies()
        path = self.workload.save(run.played, run.task.plan.seed)
        note = f"{title} passed alone, after it had failed beside other runs (see {path})"
        self._listener.say(note)
        verdict = finished.played.verdict.with_notes([Finding.note(note)])
        return finished._replace(played=replace(finished.played, verdict=verdict))

    def _use_fewer_copies(self) -> None:
        """Halve the number of clusters. They must all be idle."""
        self._limit = max(1, len(self._workers) // 2)
        for worker in self._workers[self._limit :]:
            self._dismiss(worker)

    def _start_a_run(self, batch: _Batch, task_for: Callable[[int], Task | None]) -> None:
        """Give the next run to an idle worker. If that is not possible, make room or wait."""
        ready = [worker for worker in self._workers if worker.cluster]
        idle = [worker for worker in ready if worker not in self._runs]
        starting_count = len(self._workers) - len(ready)

        if idle and self._has_room(len(self._runs)):
            number = batch.waiting.popleft()
            if task := task_for(number):
                idle[0].send(Order(task.plan, task.probation))
                self._runs[idle[0]] = _Started(number, task, clock(), batch)
                self.most_at_once = max(self.most_at_once, len(self._runs))
                batch.running += 1
            return

        may_start_more = starting_count < min(len(batch.waiting), self._most_starting)
        if not idle and may_start_more and self._may_add_a_worker():
            self._add_worker()
        self._listen()

    def _has_room(self, clusters_in_use: int) -> bool:
        """Return True if one more cluster may be used. The first one always may."""
        if not clusters_in_use:
            return True
        is_too_busy = self._follows_load and self._load.is_busy()
        return clusters_in_use < self._limit and not is_too_busy

    def _may_add_a_worker(self) -> bool:
        if not (self._follows_load and self._workers):
            return self._has_room(len(self._workers))
        return self._has_room(len(self._workers)) and self._load.has_memory_for_a_copy()

    def _add_worker(self) -> None:
        is_original_taken = any(not worker.is_copy for worker in self._workers)
        self._workers.append(Worker(self.workload, is_copy=is_original_taken))

    def _listen(self) -> None:
        """Wait briefly for messages from the workers, and act on them."""
        __tracebackhide__ = True
        readable = wait([worker.connection for worker in self._workers], POLL_SECONDS)
        for worker in [worker for worker in self._workers if worker.connection in readable]:
            match worker.receive():
                case Ready(cluster):
                    worker.cluster = cluster
                case str(progress) if worker in self._runs:
                    self._runs[worker].task.show(progress)
                case Warning() as warning:
                    warnings.warn(warning, stacklevel=1)
                case LogRecord() as record:
                    LOG.handle(record)
                case Call() as call:
                    worker.send(self._answer(call, worker))
                case Played() as played:
                    self._collect(self._runs.pop(worker), played)
                case Failed(reason):
                    self._give_up_on(worker, reason)

    def _answer(self, call: Call, worker: Worker) -> object:
        """Call a function for a worker. Any `Cluster` that it uses reaches the worker's copy."""
        __tracebackhide__ = True
        written_name = load(self.workload.inventory.path).cluster.name
        with renamed(written_name, worker.cluster):
            return call.function(self.workload, *call.arguments)

    def _collect(self, run: _Started, played: Played | None) -> None:
        """Accept a worker's result, unless the other runs may be to blame for it."""
        run.batch.running -= 1
        load = self._load.since(run.began) if self._load.is_visible else math.inf
        if played is None or must_repeat_alone(played, load, is_replay=run.task.is_replay):
            run.batch.doubtful.append(run._replace(played=played))
        else:
            run.batch.finished.append(Finished(run.number, run.task, played, clock() - run.began))

    def _give_up_on(self, worker: Worker, reason: str) -> None:
        """Go on without a worker that has failed, and do not replace it."""
        self._dismiss(worker)
        self._limit = max(1, min(self._limit, len(self._workers)))
        if run := self._runs.pop(worker, None):
            self._collect(run, None)
        elif not worker.cluster:
            self._listener.say(f"using fewer copies, because one did not start: {sentence(reason)}")

    def _dismiss(self, worker: Worker) -> None:
        worker.connection.close()
        self._workers.remove(worker)
        self._dismissed.append(worker)


def _limit(workload: Workload, jobs: int | None, listener: Listener) -> int:
    """Return the most clusters that may be used at once."""
    if capabilities(workload.inventory).has_namespace:
        obstacle = obstacle_to_copying(workload.inventory)
    else:
        obstacle = "its hosts are not network namespaces on this machine"

    if not obstacle:
        return jobs or most_clusters()
    if jobs and jobs > 1:
        listener.say(f"playing one run at a time: the cluster cannot be copied because {obstacle}")
    return 1
