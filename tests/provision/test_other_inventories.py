"""Using a cluster with an inventory that does not describe it, or that is another project's."""

import os
import pwd
from contextlib import closing
from dataclasses import replace

import pytest

import faultline
from faultline.testing.session_cluster import Clusters
from provision.clusters import other_clusters
from provision.connect import placement
from provision.connect.hosts import Hosts
from provision.host import namespaces
from tests.support.netns import netns_cluster, unique_name

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Two hosts that run only a program named "ledger"."""
    programs = [{"name": "ledger", "command": "sleep 9000"}]
    with netns_cluster(tmp_path_factory.mktemp("first"), 2, programs=programs) as cluster:
        cluster.edit(lambda document: document["cluster"].update(counting=False))
        cluster.fab("provision")
        yield cluster


def copy_to(folder, cluster):
    copy = replace(cluster, path=folder / "inventory.toml")
    copy.path.write_text(cluster.path.read_text())
    return copy


def test_commands_stop_if_the_inventory_lacks_a_host(cluster):
    outdated = cluster.edited_copy(lambda document: document["hosts"].pop())
    for command in ("status", "faults", "wait-ready", "restart", "pause"):
        assert "host h2" in str(outdated.call(command, code=2)), command
    error = outdated.call("status", code=2)["error"]
    assert error["kind"] == "mismatch"
    assert str(cluster.path) in error["message"]
    assert not cluster.call("status")["faults"]


def test_destroying_every_listed_host_by_name_spares_the_others(cluster):
    outdated = cluster.edited_copy(lambda document: document["hosts"].pop())
    try:
        assert outdated.call("destroy", "--limit", "h1", "--yes")["hosts"].keys() == {"h1"}
        assert cluster.all_run("h2")
    finally:
        cluster.fab("provision")


def test_fab_logs_and_fab_doctor_warn_about_a_difference(cluster):
    outdated = cluster.edited_copy(lambda document: document["hosts"].pop())
    assert "host h2" in outdated.fab("logs").stderr
    texts = {one["subject"]: one["text"] for one in outdated.call("doctor")["findings"]}
    assert "host h2" in texts["inventory"]
    assert "faults" not in texts


@pytest.mark.parametrize("command", ["heal --all", "resume"])
def test_a_fault_can_be_healed_on_a_host_that_the_inventory_lacks(cluster, command):
    outdated = cluster.edited_copy(lambda document: document["hosts"].pop())
    cluster.call("pause", "--host", "h2", "--for", "600")
    assert "host h2" in outdated.fab(*command.split()).stderr
    assert not cluster.call("status")["faults"]


def test_a_host_cannot_take_an_address_that_is_still_in_use(cluster):
    before = namespaces.of_cluster(cluster.name)
    renamed = cluster.edited_copy(lambda document: document["hosts"][1].update(name="db"))
    assert "h2 still uses it. Remove h2 first" in renamed.error("provision")

    def swap_addresses(document):
        first, second = document["hosts"]
        first["address"], second["address"] = second["address"], first["address"]

    swapped = cluster.edited_copy(swap_addresses)
    assert "without --limit" in swapped.error("provision", "--limit", "h1")
    assert namespaces.of_cluster(cluster.name) == before


def test_fab_destroy_fails_if_the_cluster_has_only_been_renamed(cluster):
    name, original = cluster.name, cluster.path.read_text()
    cluster.edit(lambda document: document["cluster"].update(name=unique_name()))
    try:
        assert f'name = "{name}"' in cluster.error("destroy", "--yes")
    finally:
        cluster.path.write_text(original)


def test_sudo_fab_destroy_notices_the_cluster_of_the_user_who_ran_it(tmp_path, monkeypatch):
    user = pwd.struct_passwd(("ada", "x", 54321, 54321, "", str(tmp_path), "/bin/sh"))
    monkeypatch.setenv("SUDO_UID", "54321")
    monkeypatch.setattr(pwd, "getpwuid", lambda uid: user)
    with netns_cluster(tmp_path, 1) as cluster, Hosts(cluster.inventory) as hosts:
        folder = f"{placement.default_data_folders_of(user)[0]}/{cluster.name}"
        os.makedirs(folder)
        open(f"{folder}/{placement.MARK}", "x").close()
        (found,) = [other for other in other_clusters.find(hosts) if other.is_ours]
        monkeypatch.undo()
    assert "created by ada without sudo" in found.description


def test_a_second_project_has_to_take_the_cluster_over_deliberately(cluster, tmp_path):
    second = copy_to(tmp_path, cluster)
    second.edit(lambda document: document["programs"][0].update(command="sleep 8000"))
    data = cluster.folder("h1") / "programs/ledger/precious"
    data.touch()
    try:
        assert str(cluster.path) in second.error("provision")
        assert str(cluster.path) in second.error("restart", "--empty")
        with (
            closing(Clusters(faultline.Cluster, print)) as clusters,
            pytest.raises(pytest.fail.Exception, match=f"--take-over --inventory {second.path}`.$"),
        ):
            clusters.of(second.path)
        assert data.exists()
    finally:
        data.unlink(missing_ok=True)

    second.call("provision", "--take-over")
    assert str(second.path) in cluster.error("provision")
    second.path.unlink()
    cluster.call("provision")


def test_a_copy_of_the_project_inherits_the_cluster_without_changing_it(cluster, tmp_path):
    clone = copy_to(tmp_path, cluster)
    assert [host["changed"] for host in clone.call("provision")["hosts"].values()] == [0, 0]
    clone.edit(lambda document: document["programs"][0].update(command="sleep 8000"))
    assert clone.call("provision", "--check")["hosts"]["h1"]["changed"]
    cluster.call("provision")
