"""The cluster of a pytest session, and the report about it after a failed test."""

from __future__ import annotations

import logging
import os
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from fcntl import LOCK_EX, LOCK_NB, flock
from pathlib import Path

import pytest

from faultline.api import Cluster
from faultline.faults.past_faults import lines
from faultline.history.verdict import Verdict
from faultline.host_network import guarded
from faultline.own_cluster import destroy
from faultline.tasks.command import Error
from provision import own_namespaces
from provision.connect.factory import abilities
from provision.connect.placement import astray
from provision.exit_codes import CommandError
from provision.inventory.model import Inventory
from provision.named_inventory import open_inventory

#: Last lines of each program's log that a report has.
LOG_LINES = 20
#: Judges of histories log verdicts that are not valid.
JUDGES = logging.getLogger("faultline")


class SessionCluster:
    def __init__(self, inventory: Inventory) -> None:
        self.cluster = Cluster(inventory.path)
        self._inventory = inventory
        self._began = time.time()
        self._verdicts: list[Verdict] = []

    @contextmanager
    def test(self) -> Iterator[Cluster]:
        """End all faults, and start the user's own programs anew. Keep verdicts for the report."""
        self._began = time.time()
        self._verdicts = []
        with plain_errors():
            self.cluster.heal(all=True)
            if self._inventory.programs:
                self.cluster.restart(empty=True)
            if self._inventory.cluster.counting:
                self.cluster.wait_ready()
        self._began = time.time()
        JUDGES.addFilter(self._keep)
        try:
            yield self.cluster
        finally:
            JUDGES.removeFilter(self._keep)

    def _keep(self, record: logging.LogRecord) -> bool:
        """Keep verdicts, and return False so that nobody else logs what the report shows."""
        verdicts = [one for one in record.args or () if isinstance(one, Verdict)]
        self._verdicts += verdicts
        return not verdicts

    def report(self) -> Iterator[tuple[str, str]]:
        """Yield the title and text of each part of the report: verdicts, faults, and the programs'
        logs. Its times count from the test's begin."""

        def seconds(at: float) -> str:
            return f"{at - self._began:.3f} s"

        for verdict in self._verdicts:
            yield "verdict, with times since the test's begin", verdict.text(self._began)
        try:
            faults = self.cluster.faults(last=time.time() - self._began)["faults"]
            yield "faults since the test's begin", "\n".join(lines(faults, seconds)) or "none"
            for host in self._inventory.hosts:
                for program in self._inventory.programs_of(host):
                    log = self.cluster.logs(host=host.name, process=program.name, lines=LOG_LINES)
                    yield (
                        f"log of {program.name} on {host.name}",
                        "\n".join(log["lines"]) or "empty",
                    )
        except Error as error:
            yield "the cluster does not answer", str(error)


@contextmanager
def plain_errors() -> Iterator[None]:
    """Have pytest show the message of an expected error, without a traceback."""
    try:
        yield
    except CommandError as error:
        raise pytest.fail.Exception(str(error), pytrace=False) from None


@contextmanager
def session_cluster(path: Path | None) -> Iterator[SessionCluster]:
    """Provision the cluster of an inventory, by default of the one that `fab` takes. Destroy it at
    the end, unless it was there before. Raises CommandError."""
    inventory = open_inventory(str(path) if path else None, reaches_hosts=False)
    with inventory.path.open() as file:
        try:
            flock(file, LOCK_EX | LOCK_NB)
        except BlockingIOError:
            raise Error(
                f"{inventory.path}: another pytest process uses its cluster. With pytest-xdist,"
                " keep these tests in one process: pytest --dist loadgroup"
            ) from None
        session = SessionCluster(inventory)
        stays = _exists(session.cluster, inventory)
        kills = signal.getsignal(signal.SIGTERM) == signal.SIG_DFL
        if kills:  # `timeout 600 pytest` sends it: end as after Ctrl-C
            signal.signal(signal.SIGTERM, signal.default_int_handler)
        reasons = _outside(inventory)
        try:
            session.cluster.provision()
            with guarded(reasons) if reasons else nullcontext():
                yield session
        finally:
            if not stays:
                destroy(inventory.path, inventory.cluster.name)
            if kills:
                signal.signal(signal.SIGTERM, signal.SIG_DFL)


def _outside(inventory: Inventory) -> dict[str, str]:
    """Return the hosts' addresses that lead off this machine, each with what to do."""
    if not abilities(inventory).has_namespace:
        return {address: astray(inventory, address) for address in inventory.cluster.written}
    return {
        address: f"{address} is {name}: connect in `with cluster.inside({name!r}):`"
        for name, address in ((host.name, host.address) for host in inventory.hosts)
    }


def _exists(cluster: Cluster, inventory: Inventory) -> bool:
    """Return True if a host runs, or has data on this machine, as after a reboot."""
    folder = Path(inventory.cluster_folder(inventory.hosts[0]))
    if os.geteuid() != 0 and folder.is_relative_to("/var/lib"):
        folder = own_namespaces.folder() / "lib" / folder.relative_to("/var/lib")
    hosts = cluster.run("status", codes=(0, 1, 2)).get("hosts", {})
    return folder.exists() or any(host["processes"] for host in hosts.values())
