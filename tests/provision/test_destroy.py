"""What destroy does not remove, it says; what provision did not make, it does not touch."""

from __future__ import annotations

import os
import pwd
import shutil
import signal
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest

from provision.host import namespaces
from tests.netns import TestCluster, netns_cluster, poll

#: They come last: the cluster is gone after them.
pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("provision")]


def test_without_a_terminal_it_does_not_take_silence_for_yes(cluster: TestCluster) -> None:
    before = cluster.programs("h1")
    assert "--yes" in cluster.fab("destroy", code=2).stderr
    assert cluster.programs("h1") == before


def test_a_host_that_left_the_inventory(cluster: TestCluster) -> None:
    """Given a host that is taken out of the inventory. Expect provision to say that it goes on
    running, and destroy to find it, and to leave the others alone."""
    orphan = cluster.folder("h2")
    cluster.fab("start-job", "--input", str(Path(__file__)), "--name", "earlier")
    cluster.edit(lambda document: document["hosts"].pop())
    (note,) = cluster.json("provision")["notes"]
    assert note.startswith("h2 (198.18.0.2)")
    assert "fab destroy --orphans" in note
    assert orphan.exists()
    answer = cluster.json("destroy", "--orphans", "--yes")
    assert answer["hosts"].keys() == {"h2"}
    assert answer["hosts"]["h2"]["failed"] == 0
    assert not orphan.exists()
    assert f"fl-{cluster.name}-h2" not in namespaces.of_cluster(cluster.name)
    # Expect nothing to be known of it any more, and nothing to be left to do
    again = cluster.json("provision")
    assert "notes" not in again
    assert [host["changed"] for host in again["hosts"].values()] == [0]
    # Expect a job of before to be complete, and a command that needs the host to name it
    assert cluster.json("start-job", "--name", "earlier")["complete"]
    assert cluster.json("verify", "--job", "earlier")["verdict"] == "valid"
    refused = cluster.fab("start-job", "--update", "--name", "earlier", code=2).stderr
    assert "no longer in the inventory (h2)" in refused


def test_what_cannot_be_removed(cluster: TestCluster) -> None:
    """Given something in a host's folder that cannot be removed. Expect destroy to say so and exit
    1, and once the cause is gone to know what is left as its own, and to remove it."""
    folder = cluster.folder("h1")
    busy = folder / "jobs/busy"
    busy.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "faultline-test", busy], check=True)
    try:
        (busy / "precious").touch()
        error = cluster.json("destroy", "--yes", code=1)["hosts"]["h1"]["error"]
        assert "Could not remove directories and users" in error
        assert f"{busy}" in error
        assert (busy / "precious").exists()
    finally:
        subprocess.run(["umount", busy], check=True)
    assert (folder / ".faultline").exists()
    cluster.fab("destroy", "--yes")
    assert not folder.parent.exists()


def test_destroy_outlasts_processes_that_supervisord_did_not_start(tmp_path: Path) -> None:
    """Our own command is killed, another process is awaited, and a sandbox is left alone."""
    with netns_cluster(tmp_path, hosts=1, workers={"per_host": 1}) as cluster:
        cluster.fab("provision")
        folder, user = cluster.folder("h1"), cluster.inventory.worker_user
        poll(lambda: cluster.all_run("h1"))
        os.kill(cluster.programs("h1")["commands"], signal.SIGSTOP)
        endless = [folder / "env/bin/python", "-P", "-m", "wc", "plan", "--input", "-"]
        endless += ["--config", folder / "etc/wc.json"]
        lingering = ["sh", "-c", f"while [ -e {folder.parent} ]; do sleep 0.1; done; sleep 2"]
        sandbox = ["unshare", "--pid", "--fork", "setpriv", "--reuid", user, "cat"]
        with (
            subprocess.Popen(sandbox, cwd="/", stdin=subprocess.PIPE) as stranger,
            subprocess.Popen(endless, user=user, cwd="/", stdin=subprocess.PIPE) as command,
            subprocess.Popen(lingering, user=user, cwd="/") as other,
        ):
            cluster.fab("destroy", "--yes")
            assert (command.wait(), other.wait(), stranger.poll()) == (-signal.SIGKILL, 0, None)
        assert user not in [entry.pw_name for entry in pwd.getpwall()]
        assert not namespaces.of_cluster(cluster.name)


def test_a_folder_that_provision_did_not_make(tmp_path: Path) -> None:
    """Given files of somebody else where a host's folder would be. Expect provision to refuse, and
    destroy to leave them alone and to say so."""
    with netns_cluster(tmp_path, hosts=1) as cluster:
        folder = cluster.folder("h1")
        made = next(path for path in (folder, *folder.parents) if path.parent.exists())
        (folder / "jobs").mkdir(parents=True)
        theirs = folder / "jobs/precious"
        theirs.write_text("mine")
        try:
            answer = cluster.json("provision", code=1)
            assert "not created by faultline" in answer["hosts"]["h1"]["error"]
            answer = cluster.json("destroy", "--yes", code=1)
            assert f"{folder} was not created by faultline" in answer["hosts"]["h1"]["error"]
            assert theirs.read_text() == "mine"
        finally:
            shutil.rmtree(folder.parent)
            with suppress(OSError):  # other clusters have theirs in it
                made.rmdir()
