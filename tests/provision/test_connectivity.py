"""Provisioning reports firewalls between hosts, and does not mistake other failures for them."""

from contextlib import contextmanager
from dataclasses import replace

import pytest

from provision.connect.hosts import Hosts
from provision.inventory.schema import Host
from provision.step_reporter import Reporter
from provision.updates import connectivity
from provision.updates.connectivity import check_ports
from tests.provision.support import provision

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("provision")]


@pytest.fixture(autouse=True)
def _short_probes(monkeypatch):
    """Shorten the probes' timeouts. The kernel answers at once unless a packet is dropped."""
    monkeypatch.setattr(connectivity, "QUICK_SECONDS", 0.1)
    monkeypatch.setattr(connectivity, "PATIENT_SECONDS", 2.0)


@contextmanager
def firewall(cluster, host, rule):
    cluster.connector(host).run(f"iptables -w -A INPUT {rule}")
    try:
        yield
    finally:
        cluster.connector(host).run(f"iptables -w -D INPUT {rule}")


def check(inventory, *names):
    """Check the ports of the named hosts without provisioning. Return the errors and notes."""
    reporter = Reporter(names, None)
    with Hosts(inventory, may_differ=True) as hosts:
        check_ports(hosts, names, reporter, dry_run=False)
    return {name: reporter.counts[name].error for name in names}, " ".join(reporter.notes)


def with_sentinel(inventory):
    """Make the port check expect a Sentinel on each host. No Sentinel is really running."""
    return replace(inventory, redis=replace(inventory.redis, replication="wait"))


def test_provisioning_fails_if_a_firewall_rejects_redis_connections(cluster):
    with firewall(cluster, "h2", "-s 198.18.0.1 -p tcp --dport 6379 -j REJECT"):
        error = provision(cluster, failing=["h2"]).hosts["h2"].error
    assert "h1 cannot connect to h2 at 198.18.0.2:6379" in error
    assert "Allow TCP port 6379" in error


def test_a_firewall_is_reported_if_it_drops_sentinel_traffic(cluster):
    with firewall(cluster, "h2", "-s 198.18.0.1 -p tcp --dport 26379 -j DROP"):
        errors, _ = check(with_sentinel(cluster.inventory), "h1", "h2")
    assert errors["h1"] == ""
    assert "h1 cannot connect to h2 at 198.18.0.2:26379" in errors["h2"]


def test_a_closed_port_causes_a_note_rather_than_an_error(cluster):
    """The firewall rule should have no effect, because only h1 probes the ports.

    The rule blocks only the link from h2 to itself.
    """
    with firewall(cluster, "h2", "-s 198.18.0.2 -p tcp --dport 26379 -j DROP"):
        errors, notes = check(with_sentinel(cluster.inventory), "h1")
    assert errors == {"h1": ""}
    assert "h1, h2 (not listening on port 26379)" in notes


def test_an_unprovisioned_host_causes_a_note_rather_than_an_error(cluster):
    hosts = (cluster.inventory.host("h1"), Host("h3", "198.18.0.3"))
    errors, notes = check(replace(cluster.inventory, hosts=hosts), "h1")
    assert errors == {"h1": ""}
    assert "h3 (not provisioned)" in notes


def test_an_active_partition_causes_a_note_rather_than_an_error(cluster):
    cluster.fab("partition", "--isolate", "h2", "--for", "600", "--unmeasured")
    try:
        errors, notes = check(cluster.inventory, "h1", "h2")
    finally:
        cluster.fab("heal")
    assert errors == {"h1": "", "h2": ""}
    assert "h2 (active partition fault)" in notes
