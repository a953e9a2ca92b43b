"""Run the processes of a `cluster.clients()` block, and save their history and logs as a run.

The test starts each client through client_handle.py, leads them through their stages with
stage_coordinator.py, and lets faults target them with client_faults.py.
"""

from __future__ import annotations

import inspect
import json
import os
import sys
import tempfile
import time
from annotationlib import Format
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import cloudpickle  # type: ignore[import-untyped]

from faultline.cluster.commands.command import Error
from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline.cluster.faults.targets import Target
from faultline.cluster.runs.run_folders import VERDICT, Run, RunFolders
from faultline.history.availability import AVAILABILITY
from faultline.history.checker import judge
from faultline.history.circumstances import STOPPED_CLIENTS, Circumstances
from faultline.history.messages import client_stopped_early
from faultline.history.operation import Operation, read
from faultline.history.recorded_run import RecordedRun
from faultline.history.recording import LOG, Environment, History, NoAnswer, wall_clock
from faultline.history.recovery import Recovery
from faultline.history.verdict import INVALID, Verdict, with_allow_hint
from faultline.testing.clients.active_patches import patched_keys
from faultline.testing.clients.channel import Functions, serving
from faultline.testing.clients.client_faults import ClientFaults
from faultline.testing.clients.client_handle import POLL_SECONDS, Client, ClientError, ForkServer
from faultline.testing.clients.client_process import SharedSettings, Stage
from faultline.testing.clients.globals_snapshot import ImportedModules
from faultline.testing.clients.pickling import unpicklable_variables
from faultline.testing.clients.stage_coordinator import StageCoordinator
from faultline.testing.fixture_environment import cluster_environment, current_test
from faultline.testing.saved_runs import read_logs, run_name, save_run
from faultline_common.reporting.exit_codes import CommandError
from faultline_common.wording import sentence
from provision.inventory.schema import Inventory

#: The clients are not stopped while something has been failing for this many seconds.
SETTLED_SECONDS = 0.25
#: How many seconds the clients get to succeed again if the test leaves a fault active.
ACTIVE_SECONDS = 1.0


class Clients(History):
    """The combined history of all clients.

    After the block exits, ``run`` is the directory where the history, logs and timeline were saved.
    """

    run: Path | None = None

    def __init__(self, cluster: CoreCluster, names: Collection[str], no_answer: NoAnswer) -> None:
        super().__init__(no_answer=no_answer)
        self._environment = cluster_environment(cluster)
        self._clients = names
        self._cluster = cluster
        self._servers: list[str] = []  # the hosts that run the user's programs
        self._processes: dict[str, str] = {}  # see `Circumstances`
        self._stopped: float | None = None  # when the test left the block
        self._tests_restarts = False  # see `Circumstances`
        self._refusing_hosts: list[str] = []  # see `Circumstances`
        self._dropouts: list[str] = []  # the clients that exited early or hung
        self._verdict: Verdict | None = None  # the verdict on consistency that the run should have
        self._outage: dict[str, object] | None = None  # the first outage, as it would be saved

    def _circumstances(self, operations: Sequence[Operation]) -> Circumstances:
        """Tell the checker about the servers, the end of the block and any clients that quit."""
        circumstances = super()._circumstances(operations)

        gaps = list(circumstances.gaps)
        if STOPPED_CLIENTS not in circumstances.allow:
            for client in self._dropouts:
                gaps.append(with_allow_hint(client_stopped_early(client), STOPPED_CLIENTS))

        return replace(
            circumstances,
            gaps=gaps,
            hosts=self._servers,
            processes=self._processes,
            stopped=self._stopped,
            tests_restarts=self._tests_restarts,
            refusing_hosts=self._refusing_hosts,
        )

    def _await_recovery(self, running: Sequence[Client], seconds: float) -> None:
        """Keep the clients running until they have recovered and read back their retired keys.

        ``seconds`` is how long the system may take to recover.
        """
        self._stopped = self.now()
        has_recovered = self._await_successes(running, seconds, since=self._stopped)
        self._read_back(running, seconds if has_recovered else min(seconds, ACTIVE_SECONDS))
        self._keys.finish()

    def _await_successes(self, running: Sequence[Client], seconds: float, since: float) -> bool:
        """Keep the clients running until each one has succeeded again after the faults, or exited.

        This waits for up to ``seconds``, or only for ACTIVE_SECONDS if a fault is still active.
        Returns False if the time ran out.
        """
        circumstances = self._circumstances(read(self.lines())).with_required_faults()
        if not circumstances.faults:
            return True

        while True:
            self._dropouts = [client.name for client in running if client.stage() == Stage.ENDED]
            run_so_far = RecordedRun(read(self.lines()), circumstances)
            recovery = Recovery(run_so_far.without_setup, SETTLED_SECONDS)

            not_recovered = {shortfall.client for shortfall in recovery.shortfalls()}
            awaited_clients = not_recovered - set(self._dropouts)
            have_all_exited = len(self._dropouts) == len(running)
            if have_all_exited or not awaited_clients:
                return True

            time_limit = seconds if recovery.is_healed else ACTIVE_SECONDS
            if self.now() > since + time_limit:
                return False

            time.sleep(SETTLED_SECONDS)

    def _read_back(self, running: Sequence[Client], seconds: float) -> None:
        """Send the clients through their retired keys, until they read nothing for ``seconds``."""
        if not _are_looping(running):
            return
        self._keys.start_read_back(self.now())

        last_progress = 0
        deadline = self.now() + seconds
        while (progress := self._keys.read_back_progress()) is not None:
            if progress > last_progress:
                last_progress = progress
                deadline = self.now() + seconds
            if self.now() >= deadline or not _are_looping(running):
                return
            time.sleep(POLL_SECONDS)

    def _save(
        self, cluster: CoreCluster, inventory: Inventory, name: str, client_logs: Path, since: float
    ) -> None:
        """Save the run, with the programs' logs from the Unix time ``since``."""
        operations = read(self.lines())
        if not operations:
            return

        logs = {log.name: log.read_text(errors="replace") for log in client_logs.glob("*.log")}
        logs |= read_logs(cluster, inventory, since)
        verdict = judge(operations, **vars(self._circumstances(operations)))
        self.run = save_run(cluster, inventory, name, operations, verdict, logs)

        if self._verdict is None:
            self._verdict = verdict
        self._update_run()  # the test may have found a violation before it left the block

    def _keep_outage(self, verdict: Verdict, arguments: Mapping[str, object]) -> None:
        if self._outage is None:
            self._outage = verdict.as_json() | {AVAILABILITY: arguments}
        self._update_run()

    def _keep_verdict(self, verdict: Verdict) -> None:
        # While the clients are still running, only a violation is final.
        if self.run or verdict.verdict == INVALID:
            self._verdict = verdict
            self._update_run()

    def _update_run(self) -> None:
        """Bring the saved verdict and timeline up to date. A wrong answer outranks an outage."""
        run = Run.load(self.run) if self.run else None
        if not run or self._verdict is None:
            return

        if self._outage and self._verdict.verdict != INVALID:
            text = json.dumps(self._outage, indent=1)
        else:
            text = json.dumps(self._verdict.as_json(), indent=1)
        if json.loads(text) == run.saved_verdict:
            return

        try:
            RunFolders(run.path.parent).write(run.name, {VERDICT: text})
            self._cluster.timeline(run=run.path)
        except (CommandError, Error) as error:
            LOG.warning("could not update the verdict of the run: %s", error)


def _are_looping(running: Sequence[Client]) -> bool:
    """Return True if any client is still in its loop over `history.values()`."""
    return any(client.stage() < Stage.LEFT_LOOP for client in running)


@dataclass(frozen=True)
class ClientPlan:
    """The arguments of `Cluster.clients`, validated.

    Faults cannot target the processes if they are ``observers``.
    """

    function: Callable[..., object]
    hosts_by_client: Mapping[str, str]
    no_answer: NoAnswer
    rate: float
    timeout: float
    server: ForkServer
    observers: bool = False
    allow: Sequence[str] = ()


@contextmanager
def clients(cluster: CoreCluster, inventory: Inventory, plan: ClientPlan) -> Iterator[Clients]:
    """Run clients during a `with` block, and save the run, even if the block fails."""
    __tracebackhide__ = True
    history = Clients(CoreCluster(inventory.path), plan.hosts_by_client, plan.no_answer)
    test = current_test()
    logs_since = test.reset if test else wall_clock()

    with tempfile.TemporaryDirectory(prefix="faultline-") as folder:
        try:
            with run_clients(cluster, inventory, plan, history, Path(folder)) as running:
                yield history
                history._await_recovery(running, plan.timeout)
        finally:
            plan.server.close()
            was_interrupted = isinstance(sys.exception(), KeyboardInterrupt)
            if not was_interrupted:
                name = run_name(plan.function)
                history._save(cluster, inventory, name, Path(folder), logs_since)
            if history.run and Environment.current:  # let the test's report refer to the run
                Environment.current.runs.append(history.run)

    _require_operations(history, plan.hosts_by_client)


def _require_operations(history: History, client_names: Collection[str]) -> None:
    """Raise Error unless every client has recorded at least one operation."""
    __tracebackhide__ = True
    # A client's threads and child processes have names of the form CLIENT/SUFFIX.
    active_clients = {operation.process.partition("/")[0] for operation in read(history.lines())}
    idle_clients = [name for name in client_names if name not in active_clients]
    if idle_clients:
        raise Error(
            f"No operations were recorded by {', '.join(idle_clients)}."
            " Use the `hosts` argument to choose which hosts run clients."
        )


@contextmanager
def run_clients(
    cluster: CoreCluster, inventory: Inventory, plan: ClientPlan, history: Clients, logs: Path
) -> Iterator[Sequence[Client]]:
    """Run clients during a `with` block. They write their output to the directory ``logs``."""
    __tracebackhide__ = True
    _require_client_function(plan.function)
    work = _pickle_work(plan)
    modules = ImportedModules(plan.function, patched_keys())
    history._allow = list(plan.allow)
    history._servers = [host.name for host in inventory.hosts if inventory.programs_of(host)]

    running: list[Client] = []
    with _noting_client_failures(running), ExitStack() as cleanup:
        targetable_clients = {} if plan.observers else plan.hosts_by_client
        faults = ClientFaults(cluster, inventory, targetable_clients)
        cleanup.callback(faults.close)
        history._processes = {name: target.name for name, target in faults.targets.items()}

        stages = StageCoordinator(running, faults, plan.timeout)  # it sees the clients added below
        cleanup.callback(stages.close)

        served_functions: Functions = {"snapshot": modules.snapshot, "pause": faults.pause}
        channel = cleanup.enter_context(serving(served_functions))
        shared = _shared_settings(work, plan.rate, history, modules, channel, stages)

        for name, host in plan.hosts_by_client.items():
            if plan.observers:
                target = Target(inventory, inventory.host(host), name)
            else:
                target = faults.targets[name]
            client = Client(name, target, shared, history, logs, plan.server)
            running.append(client)
            cleanup.callback(client.end)

        stages.begin()
        yield running
        stages.finish()
        history._dropouts += [client.name for client in running if client.has_hung]


def _require_client_function(function: Callable[..., object]) -> None:
    """Raise Error unless a function can be called as a client."""
    __tracebackhide__ = True
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise Error("A client cannot be a generator. Loop over history.values() without yielding.")

    try:
        inspect.signature(function, annotation_format=Format.STRING).bind("history", "host")
    except TypeError, ValueError:
        raise Error(
            f"A client must be a function that takes (history, host), got {function!r}."
        ) from None


def _pickle_work(plan: ClientPlan) -> bytes:
    """Pickle the client function along with its `no_answer` types. Raises Error if that fails."""
    __tracebackhide__ = True
    try:
        return bytes(cloudpickle.dumps((plan.function, plan.no_answer)))
    except Exception as error:  # an object's __reduce__ method can raise anything
        names = ", ".join(f"`{name}`" for name in unpicklable_variables(plan.function))
        raise Error(
            f"Cannot send {names or 'the function'} to a client's process: {sentence(error)}"
            " Create connections inside the client function. If it uses `self` or another object"
            " that holds a connection, make it a nested function that uses only plain values."
        ) from None


def _shared_settings(
    work: bytes,
    rate: float,
    history: History,
    modules: ImportedModules,
    channel: int,
    stages: StageCoordinator,
) -> SharedSettings:
    """Collect what a client needs in order to run as if it were part of the test's process."""
    return SharedSettings(
        work=work,
        rate=rate,
        clock_zero=history._zero,
        working_directory=os.getcwd(),
        sys_path=sys.path,
        module_files=modules.files,
        copied_modules=modules.copied,
        journal=history._journal.descriptor,
        keys=history._keys.descriptor,
        channel=channel,
        announcement_pipes=stages.read_ends,
    )


@contextmanager
def _noting_client_failures(running: Sequence[Client]) -> Iterator[None]:
    """If the block raises, attach the output of any failed clients, which may be the cause."""
    __tracebackhide__ = True
    try:
        yield
    except ClientError:  # its message already includes the client's output
        raise
    except Exception as error:
        for client in running:
            if failure := client.failure():
                error.add_note(failure)
        raise
