"""The provisioning benchmark gives its peers everything that `fab provision` puts on a host."""

from __future__ import annotations

import json
import zipfile
from pathlib import Path

import pytest

from bench.harness import Bench, cluster
from bench.suite import host_state
from bench.suite.ssh_hosts import ssh_hosts
from bench.suite.systems import time_command
from provision.host import namespaces
from tests.runner.large import large
from tests.runner.machine import require_root

pytestmark = [pytest.mark.cluster, pytest.mark.needs("openssh-server")]


@large
def test_the_record_has_every_configuration_file_and_the_hosts_leave_nothing_behind(tmp_path):
    require_root()
    with cluster(1):  # downloads the wheels, which is impossible from the hosts' network
        pass
    with ssh_hosts(1) as hosts, hosts.running():
        inventory = hosts.write_inventory(per_host=1)
        (host,) = inventory.hosts
        bench = Bench(hosts.inventory_file)
        command = hosts.on_network(*bench.command("provision"))
        assert time_command(command, **bench.popen_options)[0].error == ""

        host_state.record(hosts, inventory, tmp_path / "record")

        state = json.loads((tmp_path / "record/hosts.json").read_text())["all"]["hosts"]["h1"]
        copies = {hosts.path(host, file["path"]): Path(file["source"]) for file in state["files"]}
        etc = hosts.path(host, f"{state['folder']}/etc")
        for original in filter(Path.is_file, etc.rglob("*")):
            assert copies[original].read_bytes() == original.read_bytes()
        assert zipfile.is_zipfile(state["bundle"])

    assert not hosts.folder.exists()
    assert not Path(state["folder"]).exists()
    assert inventory.worker_user not in Path("/etc/passwd").read_text()
    assert namespaces.of_cluster(inventory.cluster.name) == []
