"""Provision the clusters in a pytest session, and reset them before each test."""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline.history.recording import Environment, wall_clock
from faultline.testing.address_guard import guarded
from faultline.testing.fixture_environment import FixtureEnvironment, cluster_environment
from faultline.testing.pytest_report import PytestReport
from faultline.testing.reservation import Reservation
from faultline.testing.setup_logs import saving_logs_on_error
from faultline_common.reporting.exit_codes import CommandError
from provision.connect.factory import capabilities
from provision.connect.placement import remapped_address_error
from provision.inventory.schema import Inventory

#: How many lines from the end of each program's log to show if provisioning fails.
LOG_LINES = 20


class SessionCluster:
    """A provisioned cluster that tests use in turn. ``report`` describes the latest test."""

    def __init__(self, cluster: CoreCluster, inventory: Inventory) -> None:
        self.cluster = cluster
        self._inventory = inventory
        self.report = self._new_report("", {}, None)

    def _new_report(
        self, test: str, test_globals: Mapping[str, object], replay: str | None
    ) -> PytestReport:
        ask_for_faults = cluster_environment(self.cluster).ask
        environment = FixtureEnvironment(
            ask_for_faults, test=test, test_globals=test_globals, replay=replay
        )
        return PytestReport(self.cluster, self._inventory, environment)

    def note_refusal(self, reason: str) -> None:
        """Record that a connection from outside the cluster was blocked."""
        self.report.environment.refused.append((wall_clock(), reason))

    @contextmanager
    def test(
        self, name: str, test_globals: Mapping[str, object], replay: str | None
    ) -> Iterator[CoreCluster]:
        """Reset the cluster before a test, and collect verdicts while the test runs."""
        self.report = self._new_report(name, test_globals, replay)
        with _failing_without_traceback(), saving_logs_on_error(self.cluster, self._inventory):
            self._reset()

        with self.report.collecting():
            Environment.current = self.report.environment
            try:
                yield self.cluster
            finally:
                Environment.current = None

    def _reset(self) -> None:
        """Heal all faults, and restart the user's programs with empty directories."""
        self.cluster.heal(all=True, force=True)
        if self._inventory.programs:
            self.cluster.restart(empty=True, setup=True)
        if self._inventory.cluster.counting:
            self.cluster.wait_ready()


class Clusters:
    """The clusters in a session. Only one runs at a time, because their names may clash."""

    def __init__(self, cluster_class: type[CoreCluster], say: Callable[[str], None]) -> None:
        self._cluster_class = cluster_class
        self._say = say
        self._cleanup = ExitStack()
        self._path: Path | None = None
        #: The cluster for that inventory, or the error that prevented it from being provisioned.
        self._outcome: SessionCluster | BaseException | None = None

    def of(self, path: Path | None) -> SessionCluster:
        """Return the cluster for an inventory (by default, `fab`'s), provisioning it if necessary.

        If provisioning fails, every test that uses this inventory fails.
        """
        if self._outcome is None or path != self._path:
            self.close()
            self._path = path
            self._outcome = self._try_to_provision()

        if isinstance(self._outcome, BaseException):
            raise self._outcome
        return self._outcome

    def _try_to_provision(self) -> SessionCluster | BaseException:
        """Return the provisioned cluster, or the test failure that explains why there is none."""
        try:
            with _failing_without_traceback():
                return self._cleanup.enter_context(self._provisioned())
        except pytest.fail.Exception as failure:
            return failure

    @contextmanager
    def _provisioned(self) -> Iterator[SessionCluster]:
        """Reserve and provision a cluster, and destroy it afterwards unless it already existed."""
        with ExitStack() as cleanup:
            # Treat SIGTERM (from `timeout`, for example) like Ctrl-C.
            if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
                signal.signal(signal.SIGTERM, signal.default_int_handler)
                cleanup.callback(signal.signal, signal.SIGTERM, signal.SIG_DFL)

            reservation = Reservation(cleanup, self._path, self._say)
            inventory = reservation.inventory
            session = SessionCluster(self._cluster_class(inventory.path), inventory)
            with saving_logs_on_error(session.cluster, inventory, shown_lines=LOG_LINES):
                recap = session.cluster.provision()
            for note in recap.get("notes", []):
                self._say(note)
            reservation.allow_copies()

            if blocked_addresses := _blocked_addresses(inventory):
                cleanup.enter_context(guarded(blocked_addresses, session.note_refusal))
            yield session

    def close(self) -> None:
        self._outcome = None
        self._cleanup.close()


@contextmanager
def _failing_without_traceback() -> Iterator[None]:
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
        host.address: (
            f"{host.name} ({host.address}) is only reachable from inside the cluster."
            f" Connect within `with cluster.inside({host.name!r}):` or use cluster.clients()."
        )
        for host in inventory.hosts
    }
