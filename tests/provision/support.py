"""Helpers for the provisioning tests."""

import io
from dataclasses import dataclass

from provision import provisioning
from provision.host.plan import Options
from provision.step_reporter import Reporter, StepCounts
from tests.support.environments import preinstall
from tests.support.netns import poll

#: Inventory tables for a word count cluster with as few processes as possible.
MINIMAL = {"workers": {"per_host": 1}, "repair": {"interval_seconds": 0}}


@dataclass
class Provisioned:
    """The outcome of provisioning: each host's step counts, the notes and the printed output."""

    hosts: dict[str, StepCounts]
    notes: list[str]
    output: str

    @property
    def changed(self):
        return sum(counts.changed for counts in self.hosts.values())


def provision(cluster, *, limit=(), check=False, diff=False, failing=()):
    """Provision the cluster, and assert that only the hosts in `failing` fail.

    Provisioning runs in the test's own process, which is much cheaper than `fab provision`.
    """
    preinstall(cluster.inventory)
    inventory, output = cluster.inventory, io.StringIO()
    hosts = [host for host in inventory.hosts if not limit or host.name in limit]
    reporter = Reporter([host.name for host in hosts], output)
    provisioning.provision(inventory, hosts, Options(check, diff), reporter)
    counts = reporter.counts
    assert [name for name in counts if counts[name].failed] == list(failing), output.getvalue()
    return Provisioned(counts, reporter.notes, output.getvalue())


def run_only(cluster, *programs):
    """Edit the inventory so that the hosts run these programs instead of the word count."""

    def edit(document):
        document["cluster"]["counting"] = False
        document["programs"] = list(programs)

    cluster.edit(edit)


def wait_for_programs(cluster):
    """Wait until supervisord reports every program on every host as running."""
    poll(lambda: all(cluster.all_run(host.name) for host in cluster.inventory.hosts))
