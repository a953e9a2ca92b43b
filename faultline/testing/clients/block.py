"""Run the processes of a `cluster.clients()` block, and save their history and logs as a run."""

from __future__ import annotations

import inspect
import os
import pickle
import re
import sys
import tempfile
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from cgroups.common.wording import sentence
from faultline.dispatch.core_cluster import CoreCluster, ForkingCluster
from faultline.history.operation import read
from faultline.history.recording import LOG, Environment, History, NoAnswer, wall_clock
from faultline.tasks.command import Error
from faultline.testing.clients.capture_globals import Modules, warning_of_changes
from faultline.testing.clients.channel import Functions, serving
from faultline.testing.clients.client_control import Client, ClientError, ClientFaults, Stages
from faultline.testing.clients.client_process import (
    KILLED,
    Shared,
)
from faultline.testing.clients.globals_snapshot import dumps
from provision.connect.factory import connect_from_outside
from provision.host import isolation_prefix
from provision.inventory.schema import Inventory
from provision.reporting.exit_codes import CommandError

#: How many lines from the end of each program's log are saved with a run.
KEPT_LINES = 10_000


class Clients(History):
    """The combined history of all clients.

    After the block exits, ``run`` is the directory where the history, logs and timeline were saved.
    """

    run: Path | None = None

    def __init__(self, cluster: CoreCluster, names: Collection[str], no_answer: NoAnswer) -> None:
        super().__init__(no_answer=no_answer)
        self._environment, self._clients = cluster_environment(cluster), names

    def _end_running(self, client: str) -> None:
        self._journal.end_running(f"{client}:", self.now(), KILLED)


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
    history = Clients(ForkingCluster(inventory.path), places, no_answer)
    work, modules = _pickled(function, no_answer), Modules(function)
    running: list[Client] = []
    with tempfile.TemporaryDirectory(prefix="faultline-") as folder:
        try:
            with ExitStack() as ends:
                faults = ends.enter_context(closing(ClientFaults(cluster, inventory, places)))
                stages = ends.enter_context(closing(Stages(running, faults, timeout)))
                services: Functions = {"snapshot": modules.snapshot, "pause": faults.pause}
                shared = Shared(
                    work=work,
                    rate=rate,
                    journal=history._journal.descriptor,
                    zero=history._zero,
                    folder=os.getcwd(),
                    path=sys.path,
                    modules=modules.files,
                    copied=modules.copied,
                    channel=ends.enter_context(serving(services)),
                    stages=stages.readers,
                )
                for name, host in places.items():
                    running.append(client := Client(name, Path(folder), history._end_running))
                    ends.callback(client.end)
                    client.start(_enter(inventory, host), faults.targets[name], shared)
                stages.begin()
                with warning_of_changes(function):
                    yield history
                stages.finish()
        except Exception as error:
            for client in running:
                if not isinstance(error, ClientError) and (failure := client.failure()):
                    error.add_note(failure)
            raise
        finally:
            if not isinstance(sys.exception(), KeyboardInterrupt):
                history.run = _save_run(
                    cluster, inventory, history, _run_name(function), Path(folder)
                )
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


def _save_run(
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


def _run_name(function: object) -> str:
    """Name a run after the current test and its parameters, or else after the client function."""
    test = re.search(r"::(\w+)(\[.*\])?(@\S+)? \(\w+\)$", os.environ.get("PYTEST_CURRENT_TEST", ""))
    if not test:
        return str(getattr(function, "__name__", "clients")).strip("<>")[:60]
    parameters = re.sub(r"[^A-Za-z0-9_.]+", "-", test[2] or "")
    return test[1][:60] + parameters[:50].rstrip("-")
