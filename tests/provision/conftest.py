"""Clusters that are shared by several test files."""

import pytest

from tests.provision.support import MINIMAL, provision, wait_for_programs
from tests.support.netns import netns_cluster, poll, ssh_cluster


@pytest.fixture(scope="package")
def cluster(tmp_path_factory):
    """Two provisioned hosts in network namespaces, for the "provision" xdist group."""
    with netns_cluster(tmp_path_factory.mktemp("netns"), hosts=2, **MINIMAL) as cluster:
        provision(cluster)
        # Wait for each program to log "ready". supervisord reports a program as running even
        # before the program has read its configuration.
        for host in cluster.inventory.hosts:
            for program in ("driver", "commands", "worker-0"):
                log = cluster.folder(host.name) / f"log/{program}.log"
                poll(lambda log=log: log.exists() and ": ready" in log.read_text())
        wait_for_programs(cluster)
        yield cluster


@pytest.fixture(scope="package")
def over_ssh(tmp_path_factory):
    """Two unprovisioned SSH hosts, for the "ssh" xdist group.

    Their SSH keys are in the same folder as the inventory.
    """
    with ssh_cluster(tmp_path_factory.mktemp("ssh"), hosts=2) as cluster:
        yield cluster
