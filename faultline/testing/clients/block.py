"""Coordinate the processes started by `cluster.clients()`, and save their history as a run."""

from __future__ import annotations

import inspect
import io
import marshal
import os
import pickle
import re
import sys
import tempfile
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import CodeType, ModuleType

import cloudpickle  # type: ignore[import-untyped]

from faultline.dispatch.core_cluster import CoreCluster
from faultline.history.environment import Environment
from faultline.history.operation import read
from faultline.history.recording import LOG, History, NoAnswer, clock, wall_clock
from faultline.tasks.command import Error
from faultline.testing.clients.handle import ENDED, POLL_SECONDS, Client
from faultline.testing.clients.process import AT_LOOP, LEFT_LOOP, ONE_ROUND, Host, Shared
from provision.connect.factory import connect_from_outside
from provision.host.programs import isolation
from provision.inventory.model import Inventory
from provision.reporting.exit_codes import CommandError
from provision.reporting.formats import sentence

#: The minimum time that clients are given to reach their loops.
START_SECONDS = 60.0
#: How many lines from the end of each program's log are saved with a run.
KEPT_LINES = 10_000


class ClientError(Error):
    """Raised when a client fails. The message includes the client's traceback."""


class Clients(History):
    """The combined history of all clients.

    After the block exits, ``run`` is the directory where the history, logs and timeline were saved.
    """

    run: Path | None = None

    def __init__(self, cluster: CoreCluster, names: Collection[str], no_answer: NoAnswer) -> None:
        super().__init__(no_answer=no_answer)
        self._environment, self._clients = cluster_environment(cluster), names

    def _end_running(self, client: str) -> None:
        self._journal.end_running(f"{client}:", self.now(), "the client was killed")


def cluster_environment(cluster: CoreCluster) -> Environment:
    """Return an `Environment` that lets the history checker look up the cluster's faults."""
    return Environment(lambda since: cluster.faults(last=max(0, wall_clock() - since) + 60))


@contextmanager
def clients(
    cluster: CoreCluster,
    inventory: Inventory,
    function: Callable[..., object],
    places: Mapping[str, str],
    no_answer: NoAnswer,
    rate: float,
    timeout: float,
) -> Iterator[Clients]:
    """Run clients during a `with` block and save the run. ``places`` maps clients to hosts."""
    __tracebackhide__ = True
    history = Clients(cluster, places, no_answer)
    addresses = {host.name: host.address for host in inventory.hosts}
    modules = {
        name: vars(module).get("__file__")
        for name, module in sys.modules.copy().items()
        if type(module) is ModuleType
    }
    shared = Shared(
        _pickled(function, no_answer),
        rate,
        history._journal.descriptor,
        history._zero,
        os.getcwd(),
        sys.path,
        modules,
    )
    running: list[Client] = []
    with tempfile.TemporaryDirectory(prefix="faultline-") as folder:
        try:
            with ExitStack() as ends:
                for name, host in places.items():
                    running.append(client := Client(name, Path(folder), history._end_running))
                    ends.callback(client.end)
                    client.start(
                        _enter(inventory, host), Host(host, addresses[host], addresses), shared
                    )
                _begin(running, timeout)
                yield history
                _finish(running, timeout)
        except Exception as error:
            for client in running:
                if not isinstance(error, ClientError) and (failure := client.failure()):
                    error.add_note(failure)
            raise
        finally:
            if not isinstance(sys.exception(), KeyboardInterrupt):
                history.run = _keep(cluster, inventory, history, _name(function), Path(folder))
            if history.run and Environment.current:
                Environment.current.runs.append(history.run)
    recorded = {one.process.partition("/")[0] for one in read(history.lines())}
    if idle := [name for name in places if name not in recorded]:
        raise Error(
            f"No operations were recorded by {', '.join(idle)}."
            " Use the `hosts` argument to choose which hosts run clients."
        )


def _enter(inventory: Inventory, name: str) -> list[str]:
    """Return the command prefix for running a program on the given host.

    Raises `Error` if the host is unavailable.
    """
    host = inventory.host(name)
    try:
        with connect_from_outside(inventory, host) as connector:
            return [*connector.enter(), *isolation.for_commands(inventory, host)]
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
        _Pickler(file := io.BytesIO()).dump((function, no_answer))
    except (TypeError, pickle.PicklingError) as error:
        raise Error(
            f"Cannot send the client to another process: {sentence(error)}"
            " Create connections inside the client function."
        ) from None
    return file.getvalue()


class _Pickler(cloudpickle.Pickler):  # type: ignore[misc]
    def reducer_override(self, value: object) -> object:
        if isinstance(value, CodeType):  # cloudpickle drops the file's name, which tracebacks need
            return marshal.loads, (marshal.dumps(value),)
        return super().reducer_override(value)


def _begin(running: Sequence[Client], timeout: float) -> None:
    """Start all clients' loops together, and wait for each to complete one iteration."""
    __tracebackhide__ = True
    seconds = max(timeout, START_SECONDS)
    for client in _wait_for_stage(running, AT_LOOP, seconds):
        client.end_hanging()
        raise ClientError(
            f"Client {client.name} did not start iterating over history.values() within"
            f" {seconds:g} s:\n{client.output()}"
        )
    for client in running:
        client.next_stage()
    _wait_for_stage(running, ONE_ROUND, timeout)


def _finish(running: Sequence[Client], timeout: float) -> None:
    """Stop the clients' loops, wait for their final reads, and kill any client that hangs."""
    __tracebackhide__ = True
    for stage in (LEFT_LOOP, ENDED):
        for client in running:
            client.next_stage()
        for client in _wait_for_stage(running, stage, timeout):
            client.end_hanging()
            LOG.warning(
                "client %s hung and was killed after %g s:\n%s",
                client.name,
                timeout,
                client.output(),
            )


def _wait_for_stage(running: Sequence[Client], stage: int, seconds: float) -> list[Client]:
    """Wait for the clients to reach a stage, and return any that did not reach it in time.

    Raises ClientError if a client fails.
    """
    __tracebackhide__ = True
    deadline = clock() + seconds
    while True:
        late = [client for client in running if client.stage() < stage]
        for failure in filter(None, map(Client.failure, running)):
            raise ClientError(failure)
        if not late or clock() > deadline:
            return late
        time.sleep(POLL_SECONDS)


def _keep(
    cluster: CoreCluster, inventory: Inventory, history: History, name: str, folder: Path
) -> Path | None:
    """Save a history as a run, along with the client and program logs, and plot its timeline.

    Errors are logged rather than raised, so that they cannot hide the test's verdict.
    """
    if not history.save(file := folder / f"{name}.jsonl").stat().st_size:
        return None
    for host in inventory.hosts:
        for program in inventory.programs_of(host):
            try:
                log = cluster.logs(host=host.name, process=program.name, lines=KEPT_LINES)
                lines = log["lines"]
            except Error as error:
                lines = [f"Could not read the log. {error}"]
            Path(folder, f"{host.name}-{program.name}.log").write_text("\n".join([*lines, ""]))
    try:
        run = cluster.record_history(file, logs=folder)["run"]
        return Path(cluster.timeline(run=run)["html"]).parent
    except Error as error:
        LOG.warning("could not finish saving the run: %s", error)
        return None


def _name(function: object) -> str:
    """Return the current pytest test's name, falling back to the client function's name."""
    test = re.search(r"::(\w+)(\[.*\])?(@\S+)? \(\w+\)$", os.environ.get("PYTEST_CURRENT_TEST", ""))
    return (test[1] if test else str(getattr(function, "__name__", "clients")).strip("<>"))[:60]
