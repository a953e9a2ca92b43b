"""Carry out one schedule, and compare the replicas with the files.

An action is a subject and an optional verb and argument, joined by colons:

    h1w2, h1r     Worker 2 on h1, or the repair in h1's driver, sends its next command.
      :send:1     The same, but for another thread. The next two verbs also take a number.
      :request    The command is lost.
      :reply      The command runs, but its reply is lost.
      :kill       The process is killed. A new one takes its place when it is needed.
    h1:add:a      The driver on h1 adds a file.
    h1:save       The server saves a checkpoint, to which h1:restore returns it.
    h1:last       The final repair will run on this host.
    h1:wait       So much time passes that all leases expire.

An action that is impossible is skipped, so any action can be removed from a schedule.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Self

from redis import Connection, Redis

from faultline.course.grader.sandbox.sandbox_messages import FILES
from faultline.course.grader.sandbox.search.clock import Clock
from faultline.course.grader.sandbox.search.scheduler import Task, redirected
from faultline.course.grader.sandbox.search.servers import (
    Error,
    Link,
    Request,
    Server,
    can_read,
    pairs,
)
from faultline.course.grader.sandbox.search.simulated_processes import (
    Failure,
    Process,
    System,
    Unsearchable,
)
from faultline_common.wording import plural

#: The commands that set up a connection. They are not steps.
HANDSHAKE = {b"AUTH", b"HELLO", b"CLIENT", b"SELECT"}
#: How long a round trip takes, and how long the counts may take to appear, in seconds.
ROUND_TRIP_SECONDS, SETTLE_SECONDS = 0.0002, 3.0
#: The most commands that a process sends before the others get a turn.
TURN = 200
_CONNECT = Connection._connect


@dataclass(frozen=True)
class Setup:
    """What all schedules share, including the key for the counts in lab 2, and ../clients/."""

    lab: int
    servers: dict[str, Server]
    clock: Clock
    paths: dict[str, str]
    count: str
    client: Any
    driver: Any

    @property
    def patience(self) -> float:
        """How long the submission may go without progress, as in the lab's other tests."""
        return 30.0 if self.lab == 5 else 90.0


class World:
    """The hosts during one schedule.

    ``actions`` lists the actions that were possible, and ``files`` the (host, file) pairs that were
    added. To save time, `finish` lets the clock jump and runs as few processes as it can, unless
    ``is_patient`` is true. Only a patient world can show that a submission is wrong.
    """

    def __init__(self, setup: Setup, *, is_patient: bool = False) -> None:
        self.setup, self.servers, self.clock = setup, setup.servers, setup.clock
        self._is_patient = is_patient
        self.system = System(self.clock, self.note)
        self.actions: list[str] = []
        self.files: list[tuple[str, str]] = []
        self.replicas: dict[str, dict[str, int]] = {}
        self.processes: dict[str, Process] = {}
        #: For each worker, the driver that forked it and the number of that fork.
        self.workers: dict[str, tuple[Process, int]] = {}
        #: The code and the server of each action that sent a command, by its index.
        self.places: dict[int, object] = {}
        self._drivers: dict[str, Process] = {}
        self._checkpoints: dict[str, tuple[bytes, int]] = {}
        self._last = "h1"
        self._reader: Process | None = None

    def __enter__(self) -> Self:
        setattr(Connection, "_connect", redirected(_CONNECT, self._connect))  # noqa: B010
        setattr(Connection, "can_read", can_read)  # noqa: B010
        self.clock.reset()
        for server in self.servers.values():
            server.restart(server.empty)
        return self

    def __exit__(self, *_: object) -> None:
        for process in self.processes.values():
            process.kill()
        for path in self.system.files.keys() - self.setup.paths.values():
            with suppress(OSError):
                os.unlink(path)

    def note(self, who: Process | str, text: str, where: Iterable[str] = (), **_: Any) -> None:
        """Report a step. See story.py."""

    def note_command(self, process: Process, request: Request, reply: Any, fault: str) -> None:
        """Report a command, and either its reply or the fault that it met."""

    # These methods run in the submission's processes.

    def _connect(self, task: Task, _: Any, connection: Any) -> Link:
        process = task.process
        is_local = connection.host in ("localhost", "127.0.0.1", "0.0.0.0", "::1")  # noqa: S104
        server = self.servers[process.host] if is_local else self._server_at(connection.host)
        if not server or connection.port != 6379:
            raise ConnectionRefusedError(111, "Connection refused")
        link = Link(server, connection.socket_timeout)
        process.resources.callback(link.close)
        return link

    def _server_at(self, address: str) -> Server | None:
        return next(
            (one for one in self.servers.values() if address in (one.address, one.host)), None
        )

    def _drive(self, process: Process) -> None:
        """Do what the lab's other tests do, with the same code."""
        if self.setup.lab == 2:
            client = self.setup.client
            client.start_checkpoints = lambda _: None  # Redis does not fail in this lab
            kind, storage = client.load_classes()
            client.batch(kind, storage(), [self.setup.paths[name] for _, name in self.files])
            return
        calls = self.setup.driver.Calls()
        servers = sorted(self.servers.values(), key=lambda one: one.host != process.host)
        calls.connect([server.address for server in servers], True)
        # The first child reads the counts, so that they cannot come from the driver's memory.
        if process.fork(keep_threads=True):
            calls.create_and_run(2)
        process.may_fork = False
        while process.main.wait(None, lambda: process.call):
            process.error = ""
            process.result = process.guard(lambda: process.call and process.call(calls))
            process.call = None

    # These methods run the processes.

    def run(self, plan: Callable[[World], None], *, finish: bool = True) -> Failure | None:
        """Carry out a plan, and return its failure. That has no message if the counts are wrong."""
        try:
            self.start()
            plan(self)
            return Failure() if finish and not self.finish() else None
        except Failure as failure:
            return failure.with_traceback(None)

    def start(self) -> None:
        """Start the drivers. Each worker starts when it first has to take a step."""
        is_replicated = self.setup.lab == 5
        self.files = [] if is_replicated else [("h1", "a"), ("h1", "b")]
        for host in self.servers:
            driver = self._drivers[host] = self._start_driver(host)
            forks = range(2 if is_replicated else 1, driver.forks + 1)
            self.workers |= {f"{host}w{n}": (driver, fork) for n, fork in enumerate(forks, 1)}
            if not forks:
                raise Unsearchable("does not fork its workers")

    def supports_client(self) -> bool:
        """Return whether this version of redis-py works in the simulation."""
        process = Process(self.system, "h1", "", lambda _: Redis().ping())
        self._turn(process)
        return process.returncode == 0

    def is_busy(self, name: str) -> bool:
        """Return whether a process seems to be in the middle of a file or a repair."""
        if not (process := self.processes.get(name)) or not process.tasks:
            return False
        if name not in self.workers:
            return bool(process.call)
        return bool(process.requests or process.is_timing_out) and not process.is_polling

    def _start_driver(self, host: str) -> Process:
        driver = Process(self.system, host, f"driver on {host}", self._drive)
        self.processes[f"{host}r"] = driver
        workers = 3 if self.setup.lab == 2 else None
        self._complete(driver, lambda: not driver.may_fork or driver.forks == workers, "Starting")
        return driver

    def _process(self, name: str) -> Process:
        """Return a process. If it has not started or has died, start a new one."""
        if name in self.processes and self.processes[name].returncode is None:
            return self.processes[name]
        if name not in self.workers:
            return self._start_driver(name[:2])
        title = f"worker {name[3:]} on {name[:2]}"
        if name in self.processes:
            self.note(title, "is replaced by a new process")
        driver, fork = self.workers[name]
        self.processes[name] = Process(self.system, driver.host, title, self._drive, driver, fork)
        return self.processes[name]

    def _advance(self, process: Process) -> bool:
        """Run a process until it waits. Return whether it has a command to send."""
        while True:
            was_alive = process.returncode is None
            process.run()
            if was_alive and process.returncode is not None:
                self.note(process, "exits")
            if not (first := [r for r in process.requests if r.commands[0][0] in HANDSHAKE]):
                return bool(process.requests)
            process.requests.remove(first[0])
            first[0].reply, _ = first[0].link.send(first[0])

    def _deliver(self, process: Process, thread: int = 0, fault: str = "") -> bytes:
        """Send one of a process's commands. Return a summary for telling repetitions apart."""
        request = process.requests.pop(thread % len(process.requests))
        link, (name, *words) = request.link, request.commands[0]
        target = self._server_at(words[0].decode()) if name == b"MIGRATE" else None
        if link.is_broken() or (process is self._reader and link.server.host != process.host):
            fault = "reset"
        raw, value = b"", None
        if target and fault == "request":  # lose it between the two servers instead
            value = Error(b"IOERR error or timeout connecting to the client")
            raw, fault = b"-%b\r\n" % value, ""
        elif fault in ("", "reply"):
            real = [[name, target.real_address.encode(), *words[1:]]] if target else None
            raw, value = link.send(replace(request, commands=real or request.commands))
        request.reply = b"" if fault else raw
        process.is_polling = name == b"XAUTOCLAIM" and isinstance(value, list) and not value[1]
        self.note_command(process, request, value, fault)
        return b"%b %b %b" % (link.server.host.encode(), b" ".join([name, *words]), raw)

    def _turn(self, process: Process) -> None:
        """Run a process without faults, until it sleeps or is only polling."""
        seen: set[bytes] = set()
        while self._advance(process) and len(seen) < TURN:
            self.clock.advance(ROUND_TRIP_SECONDS)
            if (summary := self._deliver(process)) in seen:
                self._advance(process)
                return
            seen.add(summary)

    def _run_until(self, left: Callable[[], object], seconds: float, *processes: Process) -> bool:
        """Give the processes turns until ``left`` is false, or has not changed for ``seconds``."""
        last, since, pause = left(), self.clock.monotonic(), 0.01
        while last:
            for process in processes or [*self.processes.values()]:
                self._turn(process)
            if (now := left()) != last:
                last, since, pause = now, self.clock.monotonic(), 0.01
            elif self.clock.monotonic() > since + seconds:
                return False
            else:
                self.clock.advance(pause)
                pause = min(4 * pause, 0.25 if self._is_patient else seconds / 10)
        return True

    def _complete(self, process: Process, is_done: Callable[[], bool], what: str) -> None:
        """Run one of the grader's calls without faults. Raises Failure unless it succeeds."""

        def is_running() -> bool:
            return not is_done() and process.returncode is None

        for _ in range(TURN):  # no time passes, so the hosts' streams choose the same IDs
            if not (self._advance(process) and is_running()):
                break
            self._deliver(process)
        patience, run = self.setup.patience, partial(self._run_until, is_running)
        if not (run(1, process) or run(patience)):
            self.note(process, "is here when the grader gives up", process.where())
            raise Failure(f"{what} did not return on {process.host} within {patience:g} s.")
        if process.error or not is_done():
            reason = process.error or "The process exited."
            raise Failure(f"{what} failed on {process.host}: {reason}")

    def _call(self, process: Process, what: str, call: Callable[[Any], Any]) -> Any:
        process.call = call
        self._complete(process, lambda: not process.call, what)
        return process.result

    def read(self, host: str) -> dict[str, int]:
        """Return the counts on one server. The reader cannot reach the others."""
        server = self.servers[host]
        if self.setup.lab == 2:
            sets = server.ask("SCAN", 0, "COUNT", 10_000, "TYPE", "zset")[1]
            key = sets[0] if len(sets) == 1 else self.setup.count.encode()
            rows = server.ask("ZRANGE", key, 0, -1, "WITHSCORES") if key in sets else []
            counts = {word.decode(errors="replace"): round(float(n)) for word, n in pairs(rows)}
        else:
            reader = driver = self._drivers[host]
            # Starting a reader takes time, and only a rollback can outdate the driver's memory.
            is_careful = self._is_patient or self._checkpoints or self._is_fault_free()
            if is_careful or driver.call or not driver.tasks:
                reader = Process(self.system, host, f"reader on {host}", self._drive, driver, 1)
            self._reader = self.processes["reader"] = reader
            try:
                counts = self._call(reader, "get_counts()", lambda c: c.get_counts(server.address))
            finally:
                self._reader = None
                if self.processes.pop("reader") is not driver:
                    reader.kill()
        return {word: number for word, number in counts.items() if number}

    # These methods carry out actions.

    def act(self, action: str) -> None:
        subject, verb, argument, *_ = *action.split(":"), "", ""
        process = self.processes.get(subject)
        if subject in self.servers:
            self.actions.append(action)  # first, in case the submission fails
            if not self._act_on_host(subject, verb, argument):
                self.actions.pop()
        elif verb != "kill":
            self.step(subject, lambda _: verb.replace("send", ""), int(argument or 0))
        elif process and process.tasks:
            self.actions.append(action)
            self.note(process, "is killed", process.where(), fault=verb)
            process.kill()

    def step(self, name: str, choose: Callable[[str], str], thread: int) -> bool:
        """Have a process send a command, with the fault that ``choose`` gives for its server."""
        is_gone = name in self.processes and not self.processes[name].tasks
        if self.setup.lab == 2 and (is_gone or name not in self.workers):
            return False  # this lab has no repairs, and nothing replaces a worker
        if name not in self.workers and name[2:] != "r":
            return False
        self.actions.append(name)
        process = self._process(name)
        if name not in self.workers and not process.call:
            self.note(process, "starts read repair")
            process.call = repair
        for _ in range(10):
            if self._advance(process):
                request = process.requests[thread := thread % len(process.requests)]
                fault = choose(host := request.link.server.host)
                self.places[len(self.actions) - 1] = host, request.commands[0][0], *request.where
                action = f"{name}:{fault or 'send'}:{thread}"
                self.actions[-1] = action.removesuffix(":0").removesuffix(":send")
                self.clock.advance(ROUND_TRIP_SECONDS)
                self._deliver(process, thread, fault)
                self._advance(process)
                break
            process.wake()
        return True

    def _act_on_host(self, host: str, verb: str, name: str) -> bool:
        if verb == "wait":
            self.note("", "all processes stall", fault=verb)
            self.clock.advance(self.setup.patience)
        elif self.setup.lab == 2:
            return False
        elif verb == "add":
            return self._add(host, name)
        elif verb == "save":
            self._checkpoints[host] = self.servers[host].save(), len(self.files)
            self.note(f"server on {host}", "saves a checkpoint")
        elif verb == "restore" and host in self._checkpoints and self._may_restore(host):
            self.servers[host].restart(self._checkpoints[host][0])
            self.clock.advance(0.1)
            self.note(f"server on {host}", "restarts from its checkpoint", fault=verb)
        elif verb == "last":
            self._last = host
        else:
            return False
        return True

    def _add(self, host: str, name: str) -> bool:
        if (host, name) in self.files or self._process(f"{host}r").call:
            return False
        path, driver = self.setup.paths[name], self.processes[f"{host}r"]
        self.files.append((host, name))
        self.system.files[path].add(host)
        self.note(driver, f"adds {path}, which contains {FILES[name][1][:40]!r}")
        self._call(driver, "add_file()", lambda calls: calls.add_file(path))
        return True

    def _may_restore(self, host: str) -> bool:
        """Return whether a rollback would spare the only copy of every file or its counts.

        No design can survive losing that, so it is not the submission's fault.
        """
        if len({FILES[name][1] for _, name in self.files}) < len(self.files):
            return False  # the counts do not show which of two equal files a server has
        try:
            others = [self.read(other) for other in self.servers if other != host]
        except Failure:  # get_counts() need not work in the middle of a write
            return False
        # A server that has part of a file has too few of the word that all files share.
        whole = [one for one in others if 3 * one.get("the", 0) >= 2 * sum(one.values())]
        for number, (origin, name) in enumerate(self.files):
            is_queued = origin != host or number < self._checkpoints[host][1]
            is_unread = is_queued and self.setup.paths[name] not in self.system.opened
            if not is_unread and not any(FILES[name][1].split()[1] in one for one in whole):
                return False
        return True

    # These methods end the schedule.

    def expected(self) -> Counter[str]:
        return Counter(word for _, name in self.files for word in FILES[name][1].split())

    def _is_fault_free(self) -> bool:
        return all(":add:" in action for action in self.actions)

    def finish(self) -> bool:
        """End the faults, drain the streams and repair. Return whether every replica is right."""
        self.note("", "no more faults: all processes run, and idle polling is not shown")
        self._drain()
        if self.setup.lab == 2:
            return self._is_right()
        if self._is_fault_free() and not self._is_right():
            if all(self.replicas.values()) or not any(self.replicas.values()):
                return False
            raise Failure("A worker must write its counts to every server that it can reach.")
        driver = self._process(f"{self._last}r")
        self._run_until(lambda: driver.call, self.setup.patience)
        self.note(driver, "starts the final read repair")
        self._call(driver, "get_top_words(repair=True)", repair)
        return self._is_right()

    def _drain(self) -> None:
        hosts = sorted({host for host, _ in self.files})
        # A fault may crash a worker, but those that start from now on should survive.
        seen, errors = set(self.processes.values()), []

        def unfinished() -> dict[str, int]:
            return {host: number for host in hosts if (number := self.servers[host].unfinished())}

        def left() -> object:
            waiting = unfinished()
            for name in self.workers:
                if (worker := self.processes.get(name)) and worker.error and worker not in seen:
                    seen.add(worker)
                    errors.append(f"The workers on {worker.host} keep failing with {worker.error}")
                if waiting and len(errors) > 1:
                    raise Failure(errors[-1])
                if self.setup.lab == 5 and (self._is_patient or name[:2] in waiting):
                    self._process(name)
            return waiting

        if self.setup.lab == 2:
            workers = [self.processes.get(name) or self._process(name) for name in self.workers]
            self._run_until(lambda: unfinished() and any(one.tasks for one in workers), 90)
            if unfinished() and all(one.error or one.returncode == -9 for one in workers):
                self._process("h1w1")
        if not self._run_until(left, self.setup.patience):
            for name in self.workers:
                if name[:2] in unfinished() and (worker := self.processes[name]).tasks:
                    self.note(worker, "is here when the grader gives up", worker.where())
            host, number = min(unfinished().items())
            raise Failure(
                f"The workers on {host} made no progress for {self.setup.patience:g} s, although "
                f"the stream had {plural(number, 'file')} that nobody had acknowledged."
            )
        self._settle()

    def _settle(self) -> None:
        """Let stalled processes finish, and give work in the background time to arrive."""
        if not self._is_patient:
            self.clock.advance(SETTLE_SECONDS)
        self._run_until(lambda: True, SETTLE_SECONDS if self._is_patient else -1)

    def _is_right(self) -> bool:
        for is_last in (False, True):
            self.replicas = {host: self.read(host) for host in self.servers}
            if all(counts == self.expected() for counts in self.replicas.values()):
                return True
            if not is_last:
                self._settle()
        return False


def repair(calls: Any) -> Any:
    return calls.get_top_words(10, True)
