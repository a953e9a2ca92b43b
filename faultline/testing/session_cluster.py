"""Manage the clusters in a pytest session, and report their state when a test fails."""

from __future__ import annotations

import logging
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from math import inf
from pathlib import Path
from typing import Any

import pytest

from faultline.dispatch.core_cluster import CoreCluster, ForkingCluster
from faultline.faults.past_faults import WHILE_FULL, exit_lines, lines
from faultline.history.recording import LOG, Environment, wall_clock
from faultline.history.verdict import Verdict
from faultline.runs.run_folders import RunError, RunFolders, folder_name
from faultline.tasks.command import Error
from faultline.testing.clients.block import cluster_environment
from faultline.testing.guard import guarded
from faultline.testing.reservation import Reservation
from provision.connect.factory import capabilities
from provision.connect.placement import remapped_address_error
from provision.host.layout import program_names
from provision.inventory.schema import Inventory
from provision.reporting.exit_codes import CommandError

#: How many lines from the end of each program's log to include in a report.
LOG_LINES = 20
#: Extra time to look back, because `fab faults --last` is relative to when that command starts.
MARGIN_SECONDS = 60
SAVED_LINES = 999_999  # the most that `fab logs` returns


class SessionCluster:
    def __init__(self, cluster: CoreCluster, inventory: Inventory) -> None:
        self.cluster = cluster
        self._forking = ForkingCluster(inventory.path)
        self._inventory = inventory
        self._began = wall_clock()
        self._verdicts: list[Verdict] = []
        self._environment = cluster_environment(self._forking)

    def note_refusal(self, reason: str) -> None:
        """Record that a connection from outside the cluster was blocked."""
        self._environment.refused.append((wall_clock(), reason))

    @contextmanager
    def test(self) -> Iterator[CoreCluster]:
        """Reset the cluster before a test, and collect verdicts while the test runs."""
        self._began = wall_clock()
        self._verdicts, self._environment = [], cluster_environment(self._forking)
        with _plain_errors(), _keeping_logs(self.cluster, self._inventory):
            self.cluster.heal(all=True)
            if self._inventory.programs:
                self._forking.restart(empty=True)
            if self._inventory.cluster.counting:
                self._forking.wait_ready()
        self._began = wall_clock()
        LOG.addFilter(self._keep)
        Environment.current = self._environment
        try:
            yield self.cluster
        finally:
            Environment.current = None
            LOG.removeFilter(self._keep)

    def surprises(self) -> dict[str, list[str]]:
        """Describe the unexpected program exits and vanished faults of the test, by heading."""
        past = self._past()
        vanished = [fault for fault in past["faults"] if "vanished" in fault]
        # Users match the first three words in warning filters, so they must not change.
        return {
            "A program ended unexpectedly:": exit_lines(past["exits"], self._seconds),
            "A fault ended early:": lines(vanished, self._seconds),
        }

    def _past(self) -> dict[str, Any]:
        """Return the faults and program exits since the test started, plus any lookup errors."""
        last = wall_clock() - self._began + MARGIN_SECONDS
        past = self._forking.run("faults", "--last", f"{last:.3f}", codes=(0, 1, 2))
        errors = past["errors"] if "errors" in past else {"all hosts": past["error"]["message"]}
        return {
            "errors": errors,
            "faults": [f for f in past.get("faults", ()) if (f["ended"] or inf) >= self._began],
            **{
                key: [one for one in past.get(key, ()) if one["at"] >= self._began]
                for key in ("exits", "exits_while_full")
            },
        }

    def _seconds(self, at: float) -> str:
        return f"{at - self._began:.3f} s"

    def _keep(self, record: logging.LogRecord) -> bool:
        """Filter verdicts out of the log, and save them for the test report instead.

        This prevents pytest from showing the same verdict twice.
        """
        verdicts = [one for one in record.args or () if isinstance(one, Verdict)]
        self._verdicts += verdicts
        return not verdicts

    def report(self) -> Iterator[tuple[str, str]]:
        """Yield (title, text) report sections for the verdicts, faults and program logs.

        Times are relative to the start of the test.
        """
        for verdict in self._verdicts:
            yield "verdict (times are from the start of the test)", verdict.text(self._began)
        try:
            past = self._past()
            texts = lines(past["faults"], self._seconds)
            texts += exit_lines(past["exits"], self._seconds)
            texts += exit_lines(past["exits_while_full"], self._seconds, WHILE_FULL)
            texts += [f"could not query {name}: {why}" for name, why in past["errors"].items()]
            yield "faults during the test", "\n".join(texts) or "none"
            for run in self._environment.runs:
                yield "history, logs and timeline", str(run)
            for host in self._inventory.hosts:
                for program in self._inventory.programs_of(host):
                    log = self.cluster.logs(host=host.name, process=program.name, lines=LOG_LINES)
                    yield (
                        f"log of {program.name} on {host.name}",
                        "\n".join(log["lines"]) or "empty",
                    )
        except Error as error:
            yield "the cluster is not responding", str(error)


@contextmanager
def _plain_errors() -> Iterator[None]:
    """Report expected errors as test failures without a traceback."""
    try:
        yield
    except CommandError as error:
        raise pytest.fail.Exception(str(error), pytrace=False) from None


@contextmanager
def _session_cluster(
    factory: type[CoreCluster], path: Path | None, say: Callable[[str], None]
) -> Iterator[SessionCluster]:
    """Reserve and provision a cluster, and destroy it afterwards unless it already existed.

    If ``path`` is None, use the same inventory as `fab`. Raises CommandError on failure.
    """
    with ExitStack() as stack:
        # Treat SIGTERM (from `timeout`, for example) like Ctrl-C.
        if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
            signal.signal(signal.SIGTERM, signal.default_int_handler)
            stack.callback(signal.signal, signal.SIGTERM, signal.SIG_DFL)
        reservation = Reservation(stack, path, say)
        inventory = reservation.inventory
        session = SessionCluster(factory(inventory.path), inventory)
        with _keeping_logs(session.cluster, inventory, shown=LOG_LINES):
            session.cluster.provision()
        reservation.allow_copies()
        if reasons := _blocked_addresses(inventory):
            stack.enter_context(guarded(reasons, session.note_refusal))
        yield session


def _blocked_addresses(inventory: Inventory) -> dict[str, str]:
    """Return the host addresses to block, with an error message for each.

    An address is blocked if connections to it would be routed off this machine.
    """
    if not capabilities(inventory).has_namespace:
        return {
            address: remapped_address_error(inventory, address)
            for address in inventory.cluster.written
        }
    return {
        address: f"{name} ({address}) is only reachable from inside the cluster."
        f" Connect within `with cluster.inside({name!r}):` or use cluster.clients()."
        for name, address in ((host.name, host.address) for host in inventory.hosts)
    }


class Clusters:
    """The clusters in a session. Only one runs at a time, because their names may clash."""

    def __init__(self, cluster_class: type[CoreCluster], say: Callable[[str], None]) -> None:
        self._stack, self._class, self._say = ExitStack(), cluster_class, say
        self._path: Path | None = None
        self._session: SessionCluster | BaseException | None = None

    def of(self, path: Path | None) -> SessionCluster:
        """Return the cluster for an inventory, provisioning it if necessary.

        If provisioning fails, every test that uses this inventory fails.
        """
        if self._session is None or path != self._path:
            self.close()
            self._path = path
            try:
                with _plain_errors():
                    session = _session_cluster(self._class, path, self._say)
                    self._session = self._stack.enter_context(session)
            except pytest.fail.Exception as error:
                self._session = error
        if isinstance(self._session, BaseException):
            raise self._session
        return self._session

    def close(self) -> None:
        self._session = None
        self._stack.close()


@contextmanager
def _keeping_logs(cluster: CoreCluster, inventory: Inventory, shown: int = 0) -> Iterator[None]:
    """If the block raises Error, save the logs and add their location to the message.

    Otherwise, the next reset or the teardown would delete them. The message also gets the last
    `shown` lines of each program's log.
    """
    try:
        yield
    except Error as error:
        if not (logs := _read_logs(cluster, inventory)):
            raise
        parts = [str(error)]
        for (host, program), log in logs.items():
            if shown and log and program != "supervisord":
                parts.append("\n    ".join([f"The log of {program} on {host}:", *log[-shown:]]))
        raise Error("\n\n".join([*parts, _save_logs(inventory, logs)])) from None


def _read_logs(cluster: CoreCluster, inventory: Inventory) -> dict[tuple[str, str], list[str]]:
    logs = {}
    for host in inventory.hosts:
        for name in ("supervisord", *program_names(inventory, host)):
            program = name.rpartition(":")[2]
            with suppress(Error):
                log = cluster.logs(host=host.name, process=program, lines=SAVED_LINES)
                logs[host.name, program] = log["lines"]
            if (host.name, "supervisord") not in logs:  # the host is unreachable or never started
                break
    return logs


def _save_logs(inventory: Inventory, logs: dict[tuple[str, str], list[str]]) -> str:
    """Write the logs to the runs directory, and return a sentence that says where they are."""
    path = inventory.runs.folder / folder_name(f"setup-{inventory.cluster.name}", time.time())
    try:
        with RunFolders(path).as_owner():
            path.mkdir(parents=True, exist_ok=True)
            for (host, program), log in logs.items():
                text = "".join(f"{line}\n" for line in log)
                (path / f"{host}-{program}.log").write_text(text, "utf-8", "replace")
    except RunError as error:
        return f"Could not save the logs. {error}"
    return f"The logs are saved in {path.absolute()}"
