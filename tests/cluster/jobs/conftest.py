"""Run the controller's operations against a stepped cluster (tests/wc/stepping/)."""

import pytest

from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from provision.connect.contract import ShellResult
from tests.support.netns import unique_name, write_inventory
from tests.wc.stepping.cluster import stepped_cluster


class SteppedHosts(JobHosts):
    """An adapter that sends the controller's commands to a stepped cluster, one host at a time."""

    def __init__(self, inventory, stepped):
        super().__init__(inventory)
        self.stepped = stepped

    def _run(self, host, request):
        (command, *options), stdin = request.command_line()
        config = self.stepped.node(host.name).config_path
        done = self.stepped._run([command, "--config", str(config), *options], stdin or "")
        return ShellResult(command, done.returncode, done.stdout, done.stderr)

    def each(self, work, hosts=None):
        results = {}
        for host in self.inventory.hosts if hosts is None else hosts:
            try:
                results[host.name] = work(host)
            except HostError as error:
                results[host.name] = error
        return results


@pytest.fixture
def stepped():
    """A stepped cluster of three hosts, which compacts a job as soon as it has finished."""
    with stepped_cluster(compact_after_seconds=0.0) as cluster:
        yield cluster


@pytest.fixture
def controller(stepped, tmp_path):
    """The controller's connections to the stepped cluster."""
    document = {"cluster": {"name": unique_name(), "connection": "loopback", "hosts": 3}}
    return SteppedHosts(write_inventory(tmp_path / "inventory.toml", document).inventory, stepped)
