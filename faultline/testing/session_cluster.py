"""Manage the clusters in a pytest session, and report their state when a test fails."""

from __future__ import annotations

import logging
import signal
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from math import inf, isclose
from pathlib import Path
from typing import Any

import pytest

from faultline.cluster.commands.command import Error
from faultline.cluster.dispatch.core_cluster import CoreCluster, ForkingCluster
from faultline.cluster.faults.past_faults import WHILE_FULL, exit_lines, lines
from faultline.cluster.runs.run_folders import Run, RunError, RunFolders, folder_name
from faultline.cluster.runs.violation_context import last_lines, moment
from faultline.history.operation import Operation
from faultline.history.recording import LOG, Environment, wall_clock
from faultline.history.verdict import INVALID, Verdict
from faultline.testing.address_guard import guarded
from faultline.testing.fixture_environment import FixtureEnvironment, cluster_environment, look_back
from faultline.testing.reservation import Reservation
from faultline.testing.saved_runs import copy_logs, run_name, save_run
from faultline_common.reporting.exit_codes import CommandError
from provision.connect.factory import capabilities
from provision.connect.placement import remapped_address_error
from provision.host.layout import program_names
from provision.inventory.schema import Inventory
from provision.ownership import OtherProject

#: How many lines from the end of each program's log to show if provisioning fails.
LOG_LINES = 20
SAVED_LINES = 999_999  # the most that `fab logs` returns


class SessionCluster:
    def __init__(self, cluster: CoreCluster, inventory: Inventory) -> None:
        self.cluster = cluster
        self._forking = ForkingCluster(inventory.path)
        self._inventory = inventory
        self._began = wall_clock()
        #: Each verdict that was not valid, with its operations and the time that they count from.
        self._verdicts: list[tuple[Verdict, Sequence[Operation], float]] = []
        self._environment = FixtureEnvironment(cluster_environment(self._forking).ask)

    def note_refusal(self, reason: str) -> None:
        """Record that a connection from outside the cluster was blocked."""
        self._environment.refused.append((wall_clock(), reason))

    @contextmanager
    def test(self, name: str, replay: str | None) -> Iterator[CoreCluster]:
        """Reset the cluster before a test, and collect verdicts while the test runs."""
        self._began, self._verdicts = wall_clock(), []
        self._environment = FixtureEnvironment(self._environment.ask, test=name, replay=replay)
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
        past, seconds = self._past(), _seconds_since(self._zero() or self._began)
        vanished = [fault for fault in past["faults"] if "vanished" in fault]
        # Users match the first three words in warning filters, so they must not change.
        return {
            "A program ended unexpectedly:": exit_lines(past["exits"], seconds),
            "A fault ended early:": lines(vanished, seconds),
        }

    def _past(self) -> dict[str, Any]:
        """Return the faults and program exits since the test started, plus any lookup errors."""
        past = self._forking.run("faults", "--last", look_back(self._began), codes=(0, 1, 2))
        errors = past["errors"] if "errors" in past else {"all hosts": past["error"]["message"]}
        return {
            "errors": errors,
            "faults": [f for f in past.get("faults", ()) if (f["ended"] or inf) >= self._began],
            **{
                key: [one for one in past.get(key, ()) if one["at"] >= self._began]
                for key in ("exits", "exits_while_full")
            },
        }

    def _runs(self) -> list[Run]:
        return [run for path in self._environment.runs if (run := Run.load(path))]

    def _zero(self) -> float | None:
        """Return the Unix time of the first operation in the history that matters most, if any."""
        if failed := [verdict.start + epoch for verdict, ops, epoch in self._verdicts if ops]:
            return failed[-1]
        operations, epoch = self._environment.judged
        starts = [float(run.facts["start"]) for run in self._runs()]
        if operations:
            starts.append(epoch + min(one.began for one in operations))
        return max(starts, default=None)

    def _keep(self, record: logging.LogRecord) -> bool:
        """Filter verdicts out of the log, and save them for the test report instead.

        This prevents pytest from showing the same verdict twice.
        """
        verdicts = [one for one in record.args or () if isinstance(one, Verdict)]
        self._verdicts += [(one, *self._environment.judged) for one in verdicts]
        return not verdicts

    def report(self) -> Iterator[tuple[str, str]]:
        """Yield (title, text) report sections for the verdicts, faults and logs.

        Times count from the history's first operation, or from the start of a test without one.
        """
        for text in self._environment.chaos_reports:
            yield "chaos", text
        if self._environment.chaos_reports and not self._verdicts:
            return  # the faults and logs of the other runs would only be a distraction
        for verdict, *_ in self._verdicts:
            yield "verdict (times are from the first operation)", str(verdict)
        zero = self._zero() or self._began
        origin = "the start of the test" if zero == self._began else "the first operation"
        try:
            past, seconds = self._past(), _seconds_since(zero)
            reset = self._environment.reset  # each chaos run resets the cluster
            texts = lines((f for f in past["faults"] if (f["ended"] or inf) >= reset), seconds)
            texts += exit_lines(past["exits"], seconds)
            texts += exit_lines(past["exits_while_full"], seconds, WHILE_FULL)
            texts += [f"could not query {name}: {why}" for name, why in past["errors"].items()]
            yield f"faults during the test (times are from {origin})", "\n".join(texts) or "none"
            self._save_violations()
            moments = [found for run in self._runs() if (found := moment(run))]
            for found in moments:
                yield "the moment of failure", "\n".join(found)
            if not moments and (found := self._last_lines(zero)):
                yield "the end of the logs", "\n".join(found)
            for run in self._environment.runs:
                yield "history, logs and timeline", str(run)
        except RunError as error:
            yield "the run cannot be read", str(error)
        except Error as error:
            yield "the cluster is not responding", str(error)

    def _save_violations(self) -> None:
        """Save a run for each invalid history that has none, because it did not use `clients`."""
        for verdict, operations, epoch in reversed(self._verdicts):
            start = verdict.start + epoch
            if verdict.verdict != INVALID or any(
                isclose(run.facts["start"], start, rel_tol=0, abs_tol=1e-5) for run in self._runs()
            ):
                continue
            moved = (replace(o, began=o.began + epoch, ended=o.ended + epoch) for o in operations)
            with tempfile.TemporaryDirectory(prefix="faultline-") as folder:
                file = Path(folder, f"{run_name(None)}.jsonl")
                file.write_text("".join(f"{one.line()}\n" for one in moved))
                if path := save_run(self._forking, self._inventory, file, self._environment.reset):
                    self._environment.runs.append(path)

    def _last_lines(self, zero: float) -> list[str]:
        """Merge the most recent lines of the programs, and of the last `clients` block."""
        clients = [log for run in self._environment.runs[-1:] for log in run.glob("client-*.log")]
        with tempfile.TemporaryDirectory(prefix="faultline-") as folder:
            copy_logs(self._forking, self._inventory, Path(folder), self._environment.reset)
            return last_lines([*Path(folder).iterdir(), *clients], zero)


def _seconds_since(zero: float) -> Callable[[float], str]:
    return lambda at: f"{at - zero:.3f} s"


@contextmanager
def _plain_errors() -> Iterator[None]:
    """Report expected errors as test failures without a traceback."""
    try:
        yield
    except CommandError as error:
        raise pytest.fail.Exception(str(error), pytrace=False) from None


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
        """Return the cluster for an inventory (by default, `fab`'s), provisioning it if necessary.

        If provisioning fails, every test that uses this inventory fails.
        """
        if self._session is None or path != self._path:
            self.close()
            self._path = path
            try:
                with _plain_errors():
                    self._session = self._stack.enter_context(self._provisioned())
            except pytest.fail.Exception as error:
                self._session = error
        if isinstance(self._session, BaseException):
            raise self._session
        return self._session

    @contextmanager
    def _provisioned(self) -> Iterator[SessionCluster]:
        """Reserve and provision a cluster, and destroy it afterwards unless it already existed."""
        with ExitStack() as stack:
            # Treat SIGTERM (from `timeout`, for example) like Ctrl-C.
            if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
                signal.signal(signal.SIGTERM, signal.default_int_handler)
                stack.callback(signal.signal, signal.SIGTERM, signal.SIG_DFL)
            reservation = Reservation(stack, self._path, self._say)
            inventory = reservation.inventory
            session = SessionCluster(self._class(inventory.path), inventory)
            with _keeping_logs(session.cluster, inventory, shown=LOG_LINES):
                session.cluster.provision()
            reservation.allow_copies()
            if reasons := _blocked_addresses(inventory):
                stack.enter_context(guarded(reasons, session.note_refusal))
            yield session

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
        if error.answer.get("error", {}).get("kind") == OtherProject.kind:
            raise  # the logs would be that project's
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
