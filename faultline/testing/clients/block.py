"""Run the processes of a `cluster.clients()` block, and save their history and logs as a run.

The test starts, pauses and stops its clients from here. See client_process.py for the stages.
"""

from __future__ import annotations

import inspect
import itertools
import json
import os
import pickle
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import ClassVar

from cgroups import dispositions
from faultline.cluster.commands.command import Error
from faultline.cluster.dispatch.core_cluster import CoreCluster, ForkingCluster
from faultline.cluster.faults.targets import Target
from faultline.cluster.runs.run_folders import VERDICT, Run, RunFolders
from faultline.history.availability import AVAILABILITY
from faultline.history.circumstances import STOPPED_CLIENTS, Circumstances
from faultline.history.messages import client_stopped_early
from faultline.history.operation import Operation, read
from faultline.history.recorded_run import RecordedRun
from faultline.history.recording import LOG, Environment, History, NoAnswer, clock, wall_clock
from faultline.history.recovery import Recovery
from faultline.history.verdict import INVALID, Verdict, with_allow_hint
from faultline.imports import PREAMBLE
from faultline.testing.clients import client_process
from faultline.testing.clients.active_patches import patched_keys
from faultline.testing.clients.channel import Functions, serving
from faultline.testing.clients.globals_snapshot import Modules, dumps
from faultline.testing.clients.late_changes import warning_of_changes
from faultline.testing.fixture_environment import cluster_environment, current_test
from faultline.testing.saved_runs import run_name, save_run
from faultline_common.reporting.exit_codes import CommandError
from faultline_common.wording import sentence
from provision.agent.faults.program_faults import MARKER
from provision.agent.programs.capture import Capture, unstamped
from provision.connect.factory import connect_from_outside
from provision.connect.unnamed_file import unnamed_file
from provision.host import isolation_prefix
from provision.inventory.schema import Inventory
from provision.inventory.units import duration

#: How much of the end of each client's log is kept.
KEPT_BYTES = 10 << 20
#: The minimum time that clients are given to reach their loops.
START_SECONDS = 60.0
#: The program that runs a client.
START = f"{PREAMBLE} from faultline.testing.clients.client_process import main; main()"
#: The final stage, which a client reaches by exiting.
ENDED = client_process.LEFT_LOOP + 1
#: The polling interval, and how long to wait for a hung client's stack trace.
POLL_SECONDS, STACK_SECONDS = 0.01, 5.0
#: How many lines from the end of a client's output to include in an error.
SHOWN_LINES = 40
#: The clients are not stopped while something has been failing for this long. If the test leaves a
#: fault active, they only get ACTIVE_SECONDS to succeed again.
SETTLED_SECONDS, ACTIVE_SECONDS = 0.25, 1.0


class Clients(History):
    """The combined history of all clients.

    After the block exits, ``run`` is the directory where the history, logs and timeline were saved.
    """

    run: Path | None = None

    def __init__(self, cluster: CoreCluster, names: Collection[str], no_answer: NoAnswer) -> None:
        super().__init__(no_answer=no_answer)
        self._environment, self._clients = cluster_environment(cluster), names
        self._cluster = cluster
        self._servers: list[str] = []
        self._stopped: float | None = None
        self._dropouts: list[str] = []  # the clients that exited early or hung

    def _circumstances(self, operations: Sequence[Operation]) -> Circumstances:
        circumstances = super()._circumstances(operations)
        gaps = list(circumstances.gaps)
        if STOPPED_CLIENTS not in circumstances.allow:
            for client in self._dropouts:
                gaps.append(with_allow_hint(client_stopped_early(client), STOPPED_CLIENTS))
        return replace(circumstances, gaps=gaps, hosts=self._servers, stopped=self._stopped)

    def _await_recovery(self, running: Sequence[Client], seconds: float) -> None:
        """Keep the clients running for up to ``seconds``, until everything has worked again."""
        self._stopped = self.now()
        circumstances = self._circumstances(read(self.lines()))
        while circumstances.faults:
            self._dropouts = [client.name for client in running if client.stage() == ENDED]
            recovery = Recovery(RecordedRun(read(self.lines()), circumstances), SETTLED_SECONDS)
            awaited = {shortfall.client for shortfall in recovery.shortfalls()}
            awaited.difference_update(self._dropouts)
            deadline = self._stopped + (seconds if recovery.is_healed else ACTIVE_SECONDS)
            if not awaited or len(self._dropouts) == len(running) or self.now() > deadline:
                return
            time.sleep(SETTLED_SECONDS)

    def _keep_outage(self, verdict: Verdict, arguments: Mapping[str, object]) -> None:
        run = self.run and Run.load(self.run)
        if run and run.verdict != INVALID:
            try:
                text = json.dumps(verdict.as_json() | {AVAILABILITY: arguments}, indent=1)
                RunFolders(run.path.parent).write(run.name, {VERDICT: text})
                self._cluster.timeline(run=run.path)
            except (CommandError, Error) as error:
                LOG.warning("could not add the outage to the run: %s", error)


@dataclass(frozen=True)
class ClientPlan:
    """The arguments of `Cluster.clients`, validated. ``places`` maps clients to hosts.

    Faults cannot target the processes if they are ``observers``.
    """

    function: Callable[..., object]
    places: Mapping[str, str]
    no_answer: NoAnswer
    rate: float
    timeout: float
    observers: bool = False
    allow: Sequence[str] = ()


@contextmanager
def clients(cluster: CoreCluster, inventory: Inventory, plan: ClientPlan) -> Iterator[Clients]:
    """Run clients during a `with` block, and save the run."""
    __tracebackhide__ = True
    history = Clients(ForkingCluster(inventory.path), plan.places, plan.no_answer)
    since = test.reset if (test := current_test()) else wall_clock()
    with tempfile.TemporaryDirectory(prefix="faultline-") as folder:
        try:
            with run_clients(cluster, inventory, plan, history, Path(folder)) as running:
                yield history
                history._await_recovery(running, plan.timeout)
        finally:
            if not isinstance(sys.exception(), KeyboardInterrupt):
                file = history.save(Path(folder, f"{run_name(plan.function)}.jsonl"))
                history.run = save_run(cluster, inventory, file, since, history)
            if history.run and Environment.current:
                Environment.current.runs.append(history.run)
    recorded = {one.process.partition("/")[0] for one in read(history.lines())}
    if idle := [name for name in plan.places if name not in recorded]:
        raise Error(
            f"No operations were recorded by {', '.join(idle)}."
            " Use the `hosts` argument to choose which hosts run clients."
        )


@contextmanager
def run_clients(
    cluster: CoreCluster, inventory: Inventory, plan: ClientPlan, history: Clients, logs: Path
) -> Iterator[Sequence[Client]]:
    """Run clients during a `with` block. They write their output to the directory ``logs``."""
    __tracebackhide__ = True
    work, modules = _pickled(plan.function, plan.no_answer), Modules(plan.function, patched_keys())
    running: list[Client] = []
    history._allow = [*plan.allow]
    history._servers = [host.name for host in inventory.hosts if inventory.programs_of(host)]
    try:
        with ExitStack() as ends:
            targets = {} if plan.observers else plan.places
            faults = ends.enter_context(closing(ClientFaults(cluster, inventory, targets)))
            stages = ends.enter_context(closing(Stages(running, faults, plan.timeout)))
            services: Functions = {"snapshot": modules.snapshot, "pause": faults.pause}
            shared = client_process.Shared(
                work=work,
                rate=plan.rate,
                journal=history._journal.descriptor,
                zero=history._zero,
                folder=os.getcwd(),
                path=sys.path,
                modules=modules.files,
                copied=modules.copied,
                channel=ends.enter_context(serving(services)),
                stages=stages.readers,
            )
            for name, host in plan.places.items():
                target = faults.targets.get(name) or Target(inventory, inventory.host(host), name)
                running.append(client := Client(name, target, shared, history, logs))
                ends.callback(client.end)
            stages.begin()
            with warning_of_changes(plan.function):
                yield running
            stages.finish()
            history._dropouts += (client.name for client in running if client.has_hung)
    except Exception as error:
        for client in running:
            if not isinstance(error, ClientError) and (failure := client.failure()):
                error.add_note(failure)
        raise


def _enter(target: Target) -> list[str]:
    """Return the command prefix for a target's host. Raises Error if the host is unavailable."""
    inventory, host = target.inventory, target.host
    try:
        with connect_from_outside(inventory, host) as connector:
            return [*connector.enter(), *isolation_prefix.for_commands(inventory, host)]
    except CommandError as error:
        raise Error(str(error)) from None


def _pickled(function: Callable[..., object], no_answer: NoAnswer) -> bytes:
    __tracebackhide__ = True
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise Error("A client cannot be a generator. Loop over history.values() without yielding.")
    try:
        inspect.signature(function).bind("history", "host")
    except (TypeError, ValueError):
        raise Error(
            f"A client must be a function that takes (history, host), got {function!r}."
        ) from None
    try:
        return dumps((function, no_answer))
    except (TypeError, pickle.PicklingError) as error:
        raise Error(
            f"Cannot send the client to another process: {sentence(error)}"
            " Create connections inside the client function."
        ) from None


class ClientError(Error):
    """Raised when a client fails. The message includes the client's traceback."""


class Stages:
    """Leads clients through their stages. Methods raise ClientError if a client fails."""

    def __init__(self, clients: Sequence[Client], faults: ClientFaults, timeout: float) -> None:
        self._clients, self._faults, self._timeout = clients, faults, timeout
        self.readers: dict[int, int] = {}
        self._writers: dict[int, int] = {}
        for stage in (client_process.GO, client_process.STOP, client_process.ALL_LEFT):
            self.readers[stage], self._writers[stage] = os.pipe()

    def close(self) -> None:
        for descriptor in (*self.readers.values(), *self._writers.values()):
            os.close(descriptor)

    def begin(self) -> None:
        """Start all clients' loops together, and wait for each to complete one iteration."""
        __tracebackhide__ = True
        seconds = max(self._timeout, START_SECONDS)
        for client in self._wait_for(client_process.AT_LOOP, seconds):
            client.end_hanging()
            raise ClientError(
                f"Client {client.name} did not start iterating over history.values() within"
                f" {seconds:g} s:\n{client.output()}"
            )
        os.write(self._writers[client_process.GO], b".")
        self._wait_for(client_process.ONE_ROUND, self._timeout)

    def finish(self) -> None:
        """Stop the clients' loops, wait for their final reads, and kill any client that hangs."""
        __tracebackhide__ = True
        os.write(self._writers[client_process.STOP], b".")
        self._faults.heal()
        self._wait_or_kill(client_process.LEFT_LOOP)
        os.write(self._writers[client_process.ALL_LEFT], b".")
        self._wait_or_kill(ENDED)

    def _wait_or_kill(self, stage: int) -> None:
        __tracebackhide__ = True
        for client in self._wait_for(stage, self._timeout):
            client.end_hanging()
            message = "client %s hung and was killed after %g s:\n%s"
            LOG.warning(message, client.name, self._timeout, client.output())

    def _wait_for(self, stage: int, seconds: float) -> list[Client]:
        """Wait for the clients to reach a stage, and return any that did not reach it in time."""
        __tracebackhide__ = True
        deadline = clock() + seconds
        while True:
            late = [client for client in self._clients if client.stage() < stage]
            for failure in filter(None, map(Client.failure, self._clients)):
                raise ClientError(failure)
            if not late or clock() > deadline + self._faults.longest_pause:
                return late
            time.sleep(POLL_SECONDS)


class Client:
    """Starts a client as the process ``target``, with its output in the directory ``logs``."""

    def __init__(
        self, name: str, target: Target, shared: client_process.Shared, history: Clients, logs: Path
    ) -> None:
        self.name, self._history, self._log = name, history, logs / f"client-{name}.log"
        self._stage, self._was_ended, self.has_hung = 0, False, False
        self._control, theirs = socket.socketpair()
        self._control.setblocking(False)
        with theirs, ExitStack() as files:
            files.enter_context(self._control)
            log = files.enter_context(self._log.open("ab", buffering=0))
            # The test's process adds the timestamps, because faults stop the client's parent too.
            self._capture = Capture(log.fileno())
            self._capture.start()
            files.callback(self._capture.finish)
            self._start(target, shared, theirs.fileno())
            self._files = files.pop_all()

    def _start(self, target: Target, shared: client_process.Shared, control: int) -> None:
        addresses = {one.name: one.address for one in target.inventory.hosts}
        host = client_process.Host(target.host.name, target.host.address, addresses)
        request = pickle.dumps((self.name, host, control, shared))
        label = [MARKER, target.folder, target.name] if target.is_client else []
        with os.fdopen(self._capture.pipe, "wb") as log, unnamed_file(request) as source:
            self._process = subprocess.Popen(
                [*_enter(target), sys.executable, "-Puc", START, *label],
                # Proxies cannot be reached from a host's network, and cannot reach the hosts.
                env={k: v for k, v in os.environ.items() if not k.lower().endswith("_proxy")},
                stdin=source,
                stdout=log,
                stderr=log,
                pass_fds=[shared.journal, shared.channel, *shared.stages.values(), control],
                start_new_session=True,
                preexec_fn=dispositions.reset_in_child(),  # noqa: PLW1509 - takes no locks
            )

    def stage(self) -> int:
        with suppress(OSError):
            self._stage = max([self._stage, *self._control.recv(4096)])
        self._capture.flush()  # timestamp the output so far before the next stage can begin
        return ENDED if self._code() is not None else self._stage

    def _code(self) -> int | None:
        """Return the client's exit code without reaping its process.

        Leaving the process unreaped prevents the kernel from reusing its process group ID.
        """
        if self._process.returncode is not None:
            return self._process.returncode
        end = os.waitid(os.P_PID, self._process.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        return end and (end.si_status if end.si_code == os.CLD_EXITED else -end.si_status)

    def failure(self) -> str:
        """Describe the client's failure, including its recent output.

        Return "" if the client has not failed or was killed deliberately.
        """
        if self._was_ended or not (code := self._code()):
            return ""
        how = f"was killed by {signal.Signals(-code).name}" if code < 0 else "failed"
        return f"Client {self.name} {how}:\n{self.output()}"

    def output(self) -> str:
        self._capture.flush()
        lines = unstamped(self._end_of_log(1 << 16).decode(errors="replace")).splitlines()
        return "\n".join(lines[-SHOWN_LINES:])

    def _end_of_log(self, size: int) -> bytes:
        with self._log.open("rb") as log:
            log.seek(max(0, self._log.stat().st_size - size))
            return log.read(size)

    def end_hanging(self) -> None:
        """Make a hung client write a stack trace to its log, then kill it."""
        deadline, self.has_hung = clock() + STACK_SECONDS, True
        self._signal(signal.SIGURG)
        while clock() < deadline and not self.output().endswith("in <module>"):
            time.sleep(POLL_SECONDS)
        self.end()

    def end(self) -> None:
        """Kill the client and its children."""
        if self._process.returncode is None:
            self._was_ended = self._code() is None
            self._signal(signal.SIGKILL)
            self._process.wait()
            if self._was_ended:
                now = self._history.now()
                self._history._journal.end_running(f"{self.name}:", now, client_process.KILLED)
        self._files.close()
        if self._log.stat().st_size > KEPT_BYTES:
            self._log.write_bytes(self._end_of_log(KEPT_BYTES))

    def _signal(self, number: int) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, number)


class ClientFaults:
    """Gives each client in a block a process name that faults can target, such as "client-1".

    ``places`` maps clients to hosts. Call `close` to release the names. See
    provision/agent/faults/program_faults.py for the hosts' side.
    """

    #: The data directory and process name of every client, including those of other blocks.
    _in_use: ClassVar[set[tuple[str, str]]] = set()
    _naming: ClassVar[threading.Lock] = threading.Lock()

    def __init__(
        self, cluster: CoreCluster, inventory: Inventory, places: Mapping[str, str]
    ) -> None:
        self._cluster = cluster
        self.targets = {name: self._reserve(inventory, host) for name, host in places.items()}
        #: The longest pause that a client has requested, in seconds.
        self.longest_pause = 0.0
        self._requested: set[str] = set()  # the fault IDs of the requested pauses
        self._pausing = threading.Lock()

    def _reserve(self, inventory: Inventory, host: str) -> Target:
        targets = (
            Target(inventory, inventory.host(host), f"client-{n}") for n in itertools.count(1)
        )
        with self._naming:
            free = next(
                t for t in targets if t.is_client and (t.folder, t.name) not in self._in_use
            )
            self._in_use.add((free.folder, free.name))
        return free

    def close(self) -> None:
        self._in_use.difference_update((one.folder, one.name) for one in self.targets.values())

    def pause(self, client: str, seconds: float) -> None:
        """Pause a client at its own request."""
        seconds = duration(0.1, 86_400).option("The argument of history.pause()", seconds)
        target = self.targets[client]
        with self._pausing:
            self.longest_pause = max(self.longest_pause, seconds)
            fault = self._cluster.pause(host=target.host.name, process=target.name, for_=seconds)
            self._requested.update(part["id"] for part in fault["faults"])

    def heal(self) -> None:
        """Heal the faults that the test left active, so that the clients can do their final reads.

        Pauses that the clients requested themselves are left to expire.
        """
        ours = {(target.host.name, target.name) for target in self.targets.values()}
        with self._pausing:
            recent = self._cluster.run("faults", "--last", "1", codes=(0, 1, 2)).get("faults", ())
            active = {
                f["id"] for f in recent if not f["ended"] and (f["host"], f["target"]) in ours
            }
            if left := active - self._requested:
                self._cluster.heal(only=left)
