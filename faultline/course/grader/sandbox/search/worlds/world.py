"""Carry out one schedule, and compare the servers' counts with the files.

This is the part that all labs share. Each lab has a subclass of `World`.
"""

from __future__ import annotations

import os
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import ClassVar, Self

from redis import Redis

from faultline.course.grader.sandbox.clients.client import Job
from faultline.course.grader.sandbox.search.actions import (
    SENDING_VERBS,
    Action,
    Verb,
    driver_name,
    worker_name,
)
from faultline.course.grader.sandbox.search.search_files import FILES, AddedFile
from faultline.course.grader.sandbox.search.simulation.clock import Clock
from faultline.course.grader.sandbox.search.simulation.servers import Server
from faultline.course.grader.sandbox.search.simulation.simulated_processes import (
    Failure,
    Process,
    System,
    Unsearchable,
)
from faultline.course.grader.sandbox.search.worlds import world_events as events
from faultline.course.grader.sandbox.search.worlds.process_runner import ProcessRunner, count_filler
from faultline.course.grader.sandbox.search.worlds.simulated_network import Network
from faultline.course.grader.sandbox.search.worlds.world_events import Loss, Observer
from faultline.course.lab_contract import SETTLE_SECONDS
from faultline_common.wording import plural

#: How often a step wakes a sleeping process in the hope that it sends a command.
MAX_WAKE_UPS = 10
LOSSES = {Verb.LOSE_REQUEST: Loss.REQUEST, Verb.LOSE_REPLY: Loss.REPLY}

Counts = dict[str, int]
#: A function that takes actions in a world.
Plan = Callable[["World"], None]
#: A function that chooses one of `SENDING_VERBS` for a command, given the host that it goes to.
ChooseVerb = Callable[[str], Verb]


@dataclass(frozen=True)
class Setup:
    """What all schedules share.

    ``paths`` has the path of each file in `FILES`, and ``count_key`` is the key for the counts in
    labs 2 and 4. ``job`` is what the client must do in those labs.
    """

    world_type: type[World]
    servers: dict[str, Server]
    clock: Clock
    paths: dict[str, str]
    count_key: str
    job: Job

    def new_world(self, *, is_patient: bool = False, observer: Observer | None = None) -> World:
        return self.world_type(self, observer or _ignore, is_patient=is_patient)


@dataclass(frozen=True)
class Worker:
    """Where a worker comes from: its driver, and which of the driver's forks it is."""

    driver: Process
    fork: int
    title: str

    @property
    def host(self) -> str:
        return self.driver.host


@dataclass(frozen=True)
class CallSite:
    """The process and code that sent a command, and its server. A loop's iterations share one.

    ``has_filler`` is true if the command carried words of a large file.
    """

    process: str
    host: str
    command: bytes
    where: tuple[str, ...]
    has_filler: bool
    is_main_thread: bool


class World(ABC):
    """The hosts during one schedule. Use it in a `with` block.

    To save time, the clock jumps and as few processes as possible run once the faults have ended,
    unless ``is_patient`` is true. Only a patient world can show that a submission is wrong.
    """

    #: How long the submission may go without progress, as in the lab's other tests, in seconds.
    patience: ClassVar[float]
    #: The lab's word for the process that adds the files and forks the workers.
    driver_title: ClassVar[str]
    server_type: ClassVar[type[Server]] = Server

    def __init__(self, setup: Setup, observer: Observer, *, is_patient: bool) -> None:
        self.setup = setup
        self.servers = setup.servers
        self.clock = setup.clock
        self.system = System(setup.clock, self._report_note)
        self._report = observer
        self._is_patient = is_patient
        self._network = self._create_network()
        self._runner = ProcessRunner(setup.clock, self._network, observer, is_patient=is_patient)

        #: The processes that have started, and all workers, by their names in a schedule.
        self.processes = self._runner.processes
        self.workers: dict[str, Worker] = {}
        #: The first driver that was started on each host.
        self.drivers: dict[str, Process] = {}

        #: The actions that were carried out, and those that were impossible.
        self.actions: list[Action] = []
        self.skipped: list[Action] = []
        #: The call site of each action that sent a command, by its index in ``actions``.
        self.call_sites: dict[int, CallSite] = {}
        self.files: list[AddedFile] = []
        #: Each server's counts at the end.
        self.replicas: dict[str, Counts] = {}

    def _create_network(self) -> Network:
        return Network(self.servers)

    @classmethod  # noqa: B027
    def prepare(cls, setup: Setup) -> None:
        """Do whatever a lab needs to do once, before its first schedule."""

    def __enter__(self) -> Self:
        self._network.install()
        self.clock.reset()
        for server in self.servers.values():
            server.restart(server.empty)
        return self

    def __exit__(self, *_: object) -> None:
        self.kill_processes()
        for path in self.system.files.keys() - self.setup.paths.values():
            with suppress(OSError):
                os.unlink(path)

    def run(self, plan: Plan, *, finish: bool = True) -> Failure | None:
        """Carry out a plan, and return its failure. That has no message if the counts are wrong."""
        try:
            with self._runner.unreported():
                self._start()
            plan(self)
            if not finish:
                return None

            self._report(events.FaultsEnded())
            return None if self._finish() else Failure()
        except Failure as failure:
            return failure.with_traceback(None)

    def expected(self) -> Counter[str]:
        return Counter(word for file in self.files for word in file.source.text.split())

    def files_opened(self) -> int:
        """Return how often any process has opened an input file."""
        return sum(self.system.opened[file.path] for file in self.files)

    def has_wrong_words(self) -> bool:
        """Return whether the servers ended with other words than the files contain."""
        words = {word for counts in self.replicas.values() for word in counts}
        return words != self.expected().keys()

    def supports_redis_py(self) -> bool:
        """Return whether the installed version of redis-py works in the simulation."""
        process = Process(self.system, "h1", "", lambda _: Redis().ping())
        self._runner.take_turn(process)
        return process.returncode == 0

    def kill_processes(self) -> None:
        for process in self.processes.values():
            process.kill()
        self.processes.clear()

    def _report_note(self, process: Process, text: str, where: list[str]) -> None:
        self._report(events.ProcessNoted(process, text, where))

    # Each lab provides these methods.

    @abstractmethod
    def _drive(self, process: Process, /) -> None:
        """Be a host's driver, with the same code as in the lab's other tests.

        This runs in a simulated process. The workers run it too, until they are forked.
        """

    @abstractmethod
    def _start(self) -> None:
        """Start the drivers. Each worker starts when it first has to take a step."""

    @abstractmethod
    def _can_step(self, name: str) -> bool:
        """Return whether a process with this name is running, or can be started."""

    @abstractmethod
    def _finish(self) -> bool:
        """Let the job finish without faults. Return whether every server's counts are right."""

    @abstractmethod
    def read(self, host: str) -> Counts:
        """Return the counts on one server, without the words whose count is zero."""

    # These methods carry out actions.

    def act(self, action: Action) -> None:
        """Carry out an action, or add it to ``skipped`` if it is impossible."""
        if action.verb in SENDING_VERBS:
            is_possible = self.step(action.subject, lambda _: action.verb, action.thread)
        else:
            self.actions.append(action)  # first, in case the submission fails
            is_possible = self._apply(action)
            if not is_possible:
                self.actions.pop()

        if not is_possible:
            self.skipped.append(action)
        elif action.verb is Verb.ADD and FILES[action.file].filler_words:
            self.system.hang_seconds = self.patience  # counting a large file can be slow

    def _apply(self, action: Action) -> bool:
        """Carry out an action that does not send a command. Return whether it was possible."""
        if action.verb is Verb.KILL:
            return self._kill(action.subject)
        if action.verb is Verb.REPLACE:
            return self._replace(action.subject)
        if action.verb is Verb.WAIT and action.subject in self.servers:
            seconds = action.seconds or self.patience
            self._report(events.ProcessesStalled(seconds))
            self.clock.advance(seconds)
            return True
        return False

    def _kill(self, name: str) -> bool:
        process = self.processes.get(name)
        if not process or not process.tasks:
            return False

        self._report(events.ProcessKilled(process, process.where()))
        process.kill()
        return True

    def _replace(self, name: str) -> bool:
        if name not in self.workers or not self._kill(name):
            return False

        self._process(name)
        return True

    def step(self, name: str, choose_verb: ChooseVerb, thread: int = 0) -> bool:
        """Have a process send its next command. Return False if there is no such process."""
        if not self._can_step(name):
            return False

        self.actions.append(Action(name))  # first, in case the submission fails
        self._step(name, choose_verb, thread)
        return True

    def _step(self, name: str, choose_verb: ChooseVerb, thread: int) -> None:
        process = self._process(name)
        for _ in range(MAX_WAKE_UPS):
            if self._runner.advance(process):
                self._send(name, choose_verb, thread)
                self._runner.advance(process)
                return
            process.wake()

    def _send(self, name: str, choose_verb: ChooseVerb, thread: int) -> None:
        """Send a command that a process has ready, and complete the last action's record."""
        process = self.processes[name]
        thread %= len(process.requests)
        request = process.requests[thread]
        host = request.link.server.host
        verb = choose_verb(host)

        index = len(self.actions) - 1
        self.actions[index] = Action(name, verb, thread)
        self.call_sites[index] = CallSite(
            process=name,
            host=host,
            command=request.commands[0][0],
            where=tuple(request.where),
            has_filler=count_filler(request) > 0,
            is_main_thread=request.is_main_thread,
        )
        self._runner.send(process, thread, LOSSES.get(verb))

    def is_busy(self, name: str) -> bool:
        """Return whether a process seems to be in the middle of a file or a repair."""
        process = self.processes.get(name)
        if not process or not process.tasks:
            return False
        if name not in self.workers:
            return bool(process.call)
        return bool(process.requests or process.is_timing_out) and not process.is_polling

    # These methods start processes.

    def _start_driver(self, host: str, is_ready: Callable[[Process], bool]) -> Process:
        driver = Process(self.system, host, f"{self.driver_title} on {host}", self._drive)
        self.processes[driver_name(host)] = driver
        self.drivers.setdefault(host, driver)
        self._runner.complete(driver, lambda: is_ready(driver), "Starting", self.patience)
        return driver

    def _register_workers(self, driver: Process, first_fork: int = 1) -> None:
        """Name the workers that a driver has forked."""
        forks = range(first_fork, driver.forks + 1)
        if not forks:
            raise Unsearchable("does not fork its workers")

        for number, fork in enumerate(forks, 1):
            title = f"worker {number} on {driver.host}"
            self.workers[worker_name(driver.host, number)] = Worker(driver, fork, title)

    def _process(self, name: str) -> Process:
        """Return a process. If it is a worker that has not started or has died, start a new one."""
        previous = self.processes.get(name)
        if previous and previous.returncode is None:
            return previous

        worker = self.workers[name]
        process = Process(
            self.system, worker.host, worker.title, self._drive, worker.driver, worker.fork
        )
        self.processes[name] = process
        if previous:
            self._report(events.WorkerReplaced(process))
        return process

    # These methods end the schedule.

    def _unfinished(self) -> dict[str, int]:
        """Return how many files nobody has acknowledged, for each host that has any."""
        hosts = sorted({file.host for file in self.files})
        numbers = {host: self.servers[host].unfinished() for host in hosts}
        return {host: number for host, number in numbers.items() if number}

    def _replace_workers(self, busy_hosts: dict[str, int]) -> None:  # noqa: B027
        """Start workers again while the streams are drained, if the lab does that."""

    def _drain(self, earlier_processes: set[Process]) -> None:
        """Run until every file is acknowledged. Raises Failure if the workers cannot get there.

        A fault may have crashed any of ``earlier_processes``, but later ones should survive.
        """
        crashed: list[Process] = []

        def work_left() -> dict[str, int]:
            unfinished = self._unfinished()
            for name in self.workers:
                worker = self.processes.get(name)
                if worker and worker.error and worker not in (*earlier_processes, *crashed):
                    crashed.append(worker)
                if unfinished and len(crashed) > 1:
                    last = crashed[-1]
                    raise Failure(f"The workers on {last.host} keep failing with {last.error}")

            self._replace_workers(unfinished)
            return unfinished

        if not self._runner.run_while(work_left, self.patience):
            raise self._give_up_on_workers()
        self._runner.run_for(SETTLE_SECONDS)

    def _give_up_on_workers(self) -> Failure:
        unfinished = self._unfinished()
        for name, worker in self.workers.items():
            if worker.host in unfinished and (process := self.processes[name]).tasks:
                self._report(events.ProcessStuck(process, process.where()))

        host, number = min(unfinished.items())
        return Failure(
            f"The workers on {host} made no progress for {self.patience:g} s, although "
            f"the stream had {plural(number, 'file')} that nobody had acknowledged."
        )

    def _counts_become_right(self) -> bool:
        """Return whether all counts are right, at the latest after background work has settled."""
        if self._counts_are_right():
            return True

        self._runner.run_for(SETTLE_SECONDS)
        return self._counts_are_right()

    def _counts_are_right(self) -> bool:
        self.replicas = {host: self.read(host) for host in self.servers}
        expected = self.expected()
        return all(counts == expected for counts in self.replicas.values())


def _ignore(_: events.Event) -> None:
    pass
