"""An SSH host recovers from a reboot. The tests simulate both the reboot and systemd."""

from __future__ import annotations

import json
import os
import re
import subprocess
from collections.abc import Iterator

import pytest

from cgroups import processes
from faultline.cluster.faults import past_faults
from provision.clusters.exclusive import exclusive_hosts
from provision.connect.contract import ConnectionFailed
from provision.connect.hosts import Hosts
from provision.connect.ssh import GUARDED
from provision.host import namespaces
from provision.host.installation import config_files
from provision.inventory.schema import Inventory
from tests.provision.support import MINIMAL, provision
from tests.runner.large import large
from tests.runner.machine import skip_deliberately
from tests.support.disks import devices, give_disks
from tests.support.netns import SECONDS, TestCluster, poll, ssh_cluster, start_sshd

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.needs("e2fsprogs", "openssh-server"),
    pytest.mark.xdist_group("reboot"),
]


@pytest.fixture(scope="module")
def host(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TestCluster]:
    """One SSH host with a dedicated disk, and a Redis server that does not save its data."""
    if os.path.isdir("/run/systemd/system"):
        skip_deliberately("systemd would start the host's programs outside its namespace")
    tables = {"redis": {"durability": "none"}, **MINIMAL}
    with ssh_cluster(tmp_path_factory.mktemp("reboot"), 1, **tables) as cluster:
        give_disks(cluster, "64MiB")
        assert re.search("systemd .* h1.* reboot", provision(cluster).output)
        yield cluster
        supervisord = processes.look(
            int((cluster.folder("h1") / "run/supervisord.pid").read_text())
        )
        cluster.fab("destroy", "--yes")
        assert not processes.find(supervisord.pid, supervisord.start).is_alive
    assert not devices(cluster)
    assert not cluster.folder("h1").exists()


def network(host: TestCluster) -> Inventory:
    return TestCluster(host.path.with_name("network.toml")).inventory


def reboot(host: TestCluster) -> None:
    """Simulate a reboot: kill all processes, unmount the disk, and restart sshd.

    The fault records are edited so that they appear to come from an earlier boot.
    """
    inventory, folder = network(host), host.folder("h1")
    namespaces.kill_processes([inventory.namespace(inventory.host("h1"))])
    subprocess.run(["umount", "--lazy", folder / "disk"], check=True)
    for path in folder.glob("run/faults/*.json"):
        path.write_text(json.dumps(json.loads(path.read_text()) | {"boot": "earlier"}))
    (folder / "run/supervisord.pid").write_text(str(os.getpid()))
    host.path.with_name("h1.pid").unlink(missing_ok=True)
    start_sshd(inventory, "h1", host.path.parent)


def start_unit(host: TestCluster) -> None:
    """Run the systemd unit's start commands as if the host's default locale were missing."""
    values = {"folder": host.folder("h1"), "host": "h1", "cluster": host.name}
    unit = config_files.render("faultline.service", values).decode()
    *before, main = re.findall(r"^ExecStart(?:Pre)?=(.*)", unit, re.MULTILINE)
    assert all(command.startswith("/usr/bin/") for command in (*before, main))  # for SELinux
    script = ["export LC_ALL=xx_XX.UTF-8", *before, f"setsid -f {main} >/dev/null 2>&1"]
    with host.connector("h1") as connector:
        connector.run(" && ".join(script))


def test_commands_do_not_inherit_the_ssh_clients_locale() -> None:
    """SSH forwards the client's locale, which may not be installed on the host."""
    command = ["env", "LC_ALL=xx_XX", "LC_COLLATE=xx_XX", *GUARDED]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as shell:
        os.write(shell.stdin.fileno(), b"mark 18 0 0\necho $LC_COLLATE. \n\n")
        assert [shell.stdout.readline() for _ in range(2)] == [b"mark\n", b".\n"]


def test_provisioning_restores_a_rebooted_host_that_has_no_systemd(host: TestCluster) -> None:
    (data := host.folder("h1") / "jobs/.file").write_text("kept")
    host.fab("stop-redis", "--for", "1h")

    # The reboot releases the host's lock, so a controller that held it must not reconnect.
    with Hosts(host.inventory) as hosts:
        connector = hosts.connector(host.inventory.host("h1"))
        with exclusive_hosts(hosts, list(host.inventory.hosts)):
            reboot(host)
            for _ in range(2):
                with pytest.raises(ConnectionFailed):
                    connector.run("true")

    # The reboot has ended the fault, on a job's timeline too. Provisioning mounts the disk again.
    with host.connector("h1") as connector:
        (fault,) = past_faults.history(connector, str(host.folder("h1")), since=0)
    assert fault["ended"] is not None
    assert host.json("status", code=1)["faults"] == []
    provision(host)
    assert not list(host.folder("h1").glob("run/faults/*-*"))  # the files named after faults
    assert data.read_text() == "kept"


@large
def test_a_job_completes_after_a_reboot_clears_all_faults(host: TestCluster) -> None:
    """The faults are set to last an hour. `fab start-job` keeps running during the reboot."""
    host.fab("slow-worker", "--cpu", "50", "--for", "1h")
    host.fab("crash-worker", "--at", "after-claim", "--probability", "1", "--for", "1h")
    host.fab("stop", "--process", "worker-0", "--for", "1h")
    command = host.command("start-job", "--input", os.__file__)
    with subprocess.Popen(command, cwd=host.checkout, stdout=subprocess.PIPE, text=True) as job:
        try:
            assert any("started" in line for line in job.stdout)
            host.fab("fill-disk", "--for", "1h")
            host.fab("power-cut", "--for", "1h")

            reboot(host)
            start_unit(host)

            job.communicate(timeout=SECONDS)
            assert job.returncode == 0
        finally:
            job.kill()
    assert host.json("verify")["verdict"] == "valid"
    poll(lambda: host.all_run("h1"))
    assert host.json("status")["faults"] == []
    assert provision(host).changed == 0
