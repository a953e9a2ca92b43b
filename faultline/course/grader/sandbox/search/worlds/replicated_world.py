"""Lab 5's world: three hosts, each with a driver, two workers and a replica of the counts."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from faultline.course.grader.sandbox.search.actions import Action, Verb, driver_name
from faultline.course.grader.sandbox.search.search_files import FILES, SHARED_WORD, AddedFile
from faultline.course.grader.sandbox.search.simulation.simulated_processes import Failure, Process
from faultline.course.grader.sandbox.search.worlds import world_events as events
from faultline.course.grader.sandbox.search.worlds.world import ChooseVerb, Counts, Setup, World
from faultline.course.lab_contract import PATIENCE_SECONDS, ReplicatedSolution

WORKERS_PER_HOST = 2
#: A driver's first child reads the counts, so that they cannot come from the driver's memory.
READER_FORK = 1
RESTART_SECONDS = 0.1


@dataclass(frozen=True)
class Checkpoint:
    """A server's data, and how many files had been added on all hosts when it was saved."""

    dump: bytes
    files_added: int


#: The `Process.call` of a driver that is running a read repair.
repair = ReplicatedSolution.repair


class ReplicatedWorld(World):
    """A world in which the schedule adds the files, and a process that dies is replaced."""

    patience = PATIENCE_SECONDS
    driver_title = "driver"

    def __init__(self, setup: Setup, observer: events.Observer, *, is_patient: bool) -> None:
        super().__init__(setup, observer, is_patient=is_patient)
        self._checkpoints: dict[str, Checkpoint] = {}
        self._last_repair_host = "h1"
        self._hosts_by_driver = {driver_name(host): host for host in self.servers}

    def _drive(self, process: Process) -> None:
        calls = ReplicatedSolution()
        local_first = sorted(self.servers.values(), key=lambda server: server.host != process.host)
        calls.connect([server.address for server in local_first])

        is_reader = process.fork(keep_threads=True) == 0
        if not is_reader:
            calls.create_and_run(WORKERS_PER_HOST)
        process.may_fork = False

        while process.main.wait(None, lambda: process.call):
            process.error = ""
            process.result = process.guard(lambda: process.call and process.call(calls))
            process.call = None

    def _start(self) -> None:
        for host in self.servers:
            self._register_workers(self._driver(host), first_fork=READER_FORK + 1)

    def _driver(self, host: str) -> Process:
        """Return a host's driver. If it has not started or has died, start a new one."""
        driver = self.processes.get(driver_name(host))
        if driver and driver.returncode is None:
            return driver
        return self._start_driver(host, is_ready=lambda driver: not driver.may_fork)

    def _call(self, process: Process, call_name: str, call: Callable[[Any], object]) -> Any:
        """Have a driver or a reader call the submission without faults, and return the result."""
        process.call = call
        self._runner.complete(process, lambda: not process.call, call_name, self.patience)
        return process.result

    def read(self, host: str) -> Counts:
        """Return what `get_counts()` says about one server, while it cannot reach the others."""
        driver = self.drivers[host]
        reader = driver
        if self._needs_separate_reader(driver):
            title = f"reader on {host}"
            reader = Process(self.system, host, title, self._drive, driver, READER_FORK)

        address = self.servers[host].address
        self.processes["reader"] = reader
        self._network.isolated = reader
        try:
            counts = self._call(reader, "get_counts()", lambda calls: calls.get_counts(address))
        finally:
            self._network.isolated = None
            del self.processes["reader"]
            if reader is not driver:
                reader.kill()
        return {word: count for word, count in counts.items() if count}

    def _needs_separate_reader(self, driver: Process) -> bool:
        # Starting a reader takes time, and only a rollback can outdate the driver's memory.
        is_careful = self._is_patient or bool(self._checkpoints) or self._is_fault_free()
        is_available = bool(driver.tasks) and not driver.call
        return is_careful or not is_available

    def has_wrong_words(self) -> bool:
        # If no server has any counts, they were not written, rather than split wrongly.
        return any(self.replicas.values()) and super().has_wrong_words()

    def _is_fault_free(self) -> bool:
        return all(action.verb is Verb.ADD for action in self.actions)

    # These methods carry out actions.

    def _can_step(self, name: str) -> bool:
        return name in self.workers or name in self._hosts_by_driver

    def _step(self, name: str, choose_verb: ChooseVerb, thread: int) -> None:
        if host := self._hosts_by_driver.get(name):
            driver = self._driver(host)
            if not driver.call:
                self._report(events.RepairStarted(driver, is_final=False))
                driver.call = repair
        super()._step(name, choose_verb, thread)

    def _apply(self, action: Action) -> bool:
        host = action.subject
        match action.verb:
            case Verb.ADD:
                return self._add(AddedFile(host, self.setup.paths[action.file], FILES[action.file]))
            case Verb.SAVE:
                self._checkpoints[host] = Checkpoint(self.servers[host].save(), len(self.files))
                self._report(events.CheckpointSaved(host))
                return True
            case Verb.RESTORE:
                return self._roll_back(host)
            case Verb.REPAIR_LAST:
                self._last_repair_host = host
                return True
            case _:
                return super()._apply(action)

    def _add(self, file: AddedFile) -> bool:
        if file in self.files:
            return False
        driver = self._driver(file.host)
        if driver.call:
            return False

        self.files.append(file)
        self.system.files[file.path].add(file.host)
        self._report(events.FileAdded(driver, file))
        self._call(driver, "add_file()", lambda calls: calls.add_file(file.path))
        return True

    def _roll_back(self, host: str) -> bool:
        if host not in self._checkpoints or not self._can_survive_rollback(host):
            return False

        self.servers[host].restart(self._checkpoints[host].dump)
        self.clock.advance(RESTART_SECONDS)
        self._report(events.ServerRolledBack(host))
        return True

    def _can_survive_rollback(self, host: str) -> bool:
        """Return whether a rollback would spare the only copy of every file or its counts.

        No design can survive losing that, so it is not the submission's fault.
        """
        if len({file.source.marker for file in self.files}) < len(self.files):
            return False  # the counts do not show which of two equal files a server has
        try:
            other_replicas = [self.read(other) for other in self.servers if other != host]
        except Failure:  # get_counts() need not work in the middle of a write
            return False

        safe_words: set[str] = set()
        for counts in other_replicas:
            if _has_only_whole_files(counts):
                safe_words.update(counts)

        for number, file in enumerate(self.files):
            stays_queued = file.host != host or number < self._checkpoints[host].files_added
            will_be_read = stays_queued and file.path not in self.system.opened
            if not will_be_read and file.source.marker not in safe_words:
                return False
        return True

    # These methods end the schedule.

    def _finish(self) -> bool:
        self._drain(earlier_processes=set(self.processes.values()))
        if self._is_fault_free() and not self._counts_become_right():
            has_counts = [bool(counts) for counts in self.replicas.values()]
            if any(has_counts) and not all(has_counts):
                raise Failure("A worker must write its counts to every server that it can reach.")
            return False

        driver = self._driver(self._last_repair_host)
        self._runner.run_while(lambda: driver.call, self.patience)  # an earlier repair
        self._report(events.RepairStarted(driver, is_final=True))
        self._call(driver, "get_top_words(repair=True)", repair)
        return self._counts_become_right()

    def _replace_workers(self, busy_hosts: dict[str, int]) -> None:
        for name, worker in self.workers.items():
            if self._is_patient or worker.host in busy_hosts:
                self._process(name)


def _has_only_whole_files(counts: Counts) -> bool:
    """Return whether the shared word makes up two thirds of the counts, as it does in each file."""
    return 3 * counts.get(SHARED_WORD, 0) >= 2 * sum(counts.values())
