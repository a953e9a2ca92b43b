"""The search for what other clusters have left on this machine."""

import os
import shutil
import subprocess

from provision.clusters import local_leftovers
from provision.connect.placement import MARK
from tests.support.netns import unique_name, write_inventory


def test_a_directory_is_in_use_if_a_process_works_inside_it(tmp_path, monkeypatch):
    settings = {"name": unique_name(), "connection": "loopback", "hosts": 1}
    inventory = write_inventory(tmp_path / "inventory.toml", {"cluster": settings}).inventory
    monkeypatch.setattr(local_leftovers, "_base_folder", lambda _: tmp_path)
    for host in ("h1", "h10"):
        (tmp_path / "other" / host / "jobs").mkdir(parents=True)
        (tmp_path / "other" / host / MARK).touch()

    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, cwd=tmp_path / "other/h10/jobs"):
        h1, h10 = local_leftovers.by_cluster(inventory)["other"]
    assert (h1.is_in_use, h10.is_in_use) == (False, True)


def test_a_cluster_that_is_destroyed_during_the_search_is_left_out(tmp_path, monkeypatch):
    settings = {"name": unique_name(), "connection": "loopback", "hosts": 1}
    inventory = write_inventory(tmp_path / "inventory.toml", {"cluster": settings}).inventory
    data = tmp_path / "data [1]"
    monkeypatch.setattr(local_leftovers, "_base_folder", lambda _: data)
    for name in ("abandoned", "destroyed"):
        (data / name / "h1").mkdir(parents=True)
        (data / name / "h1" / MARK).touch()

    scandir = os.scandir

    def destroy_and_scan(path):
        if str(path) == str(data / "destroyed"):
            shutil.move(path, tmp_path)
        return scandir(path)

    monkeypatch.setattr(os, "scandir", destroy_and_scan)
    clusters = local_leftovers.by_cluster(inventory)

    assert "destroyed" not in clusters
    assert [leftover.description for leftover in clusters["abandoned"]] == [
        f"data directory {data}/abandoned/h1"
    ]
