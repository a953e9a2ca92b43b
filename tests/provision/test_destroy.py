"""`fab destroy` removes only what provisioning created, and reports anything it cannot remove.

These tests destroy the shared cluster, so they must be the last to use it.
"""

import pwd
import shutil
import signal
import subprocess
from contextlib import suppress

import psutil
import pytest

from faultline_common.protocol.frames import HELLO
from provision.host import namespaces
from tests.provision.support import provision, run_only, wait_for_programs
from tests.support.netns import SECONDS, netns_cluster, poll, ssh_cluster

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("provision")]


def test_fab_destroy_requires_the_yes_option_if_there_is_no_terminal(cluster):
    wait_for_programs(cluster)
    before = cluster.programs("h1")
    assert "--yes" in cluster.fab("destroy", code=2).stderr
    assert cluster.programs("h1") == before


def test_a_folder_is_left_alone_if_faultline_did_not_create_it(tmp_path):
    with netns_cluster(tmp_path, hosts=1) as cluster:
        folder = cluster.folder("h1")
        first_created = next(path for path in (folder, *folder.parents) if path.parent.exists())
        (folder / "jobs").mkdir(parents=True)
        precious = folder / "jobs/precious"
        precious.write_text("mine")
        try:
            error = provision(cluster, failing=["h1"]).hosts["h1"].error
            assert "not created by faultline" in error
            error = cluster.json("destroy", "--yes", code=1)["hosts"]["h1"]["error"]
            assert f"{folder} was not created by faultline" in error
            assert precious.read_text() == "mine"
        finally:
            shutil.rmtree(folder.parent)
            with suppress(OSError):  # the base directory may contain other clusters
                first_created.rmdir()


@pytest.mark.needs("openssh-server")
def test_a_damaged_ssh_host_is_destroyed_along_with_the_agents_of_other_commands(tmp_path):
    with ssh_cluster(tmp_path, hosts=1) as cluster:
        run_only(cluster, {"name": "idle", "command": "sleep 600"})
        provision(cluster)
        folder = cluster.folder("h1")
        program = psutil.Process(cluster.programs("h1")["idle"])

        agent = [folder / "env/bin/python", "-I", "-m", "provision.agent", folder]
        with subprocess.Popen(agent, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other:
            assert other.stdout.readline() == HELLO
            other.send_signal(signal.SIGSTOP)  # or it would notice the removal, and exit
            try:
                shutil.rmtree(next(folder.glob("env/lib/*/site-packages/msgspec")))
                cluster.fab("destroy", "--yes")
                assert other.poll() == -signal.SIGKILL
            finally:
                other.kill()

        assert not folder.parent.exists()
        poll(lambda: not program.is_running())


def test_a_host_can_be_destroyed_after_it_is_removed_from_the_inventory(cluster):
    orphan = cluster.folder("h2")
    cluster.fab("start-job", "--input", __file__, "--name", "earlier")
    cluster.edit(lambda document: document["hosts"].pop())

    # Provisioning only warns about the orphan.
    (note,) = provision(cluster).notes
    assert note.startswith("h2 (198.18.0.2)")
    assert "fab destroy --orphans" in note
    assert orphan.exists()

    assert cluster.json("destroy", "--orphans", "--yes")["hosts"].keys() == {"h2"}
    assert not orphan.exists()
    assert f"fl-{cluster.name}-h2" not in namespaces.of_cluster(cluster.name)
    again = provision(cluster)
    assert (again.changed, again.notes) == (0, [])

    # The earlier job ran on both hosts. It is still complete, but cannot be updated without h2.
    assert cluster.json("start-job", "--name", "earlier")["complete"]
    assert cluster.json("verify", "--job", "earlier")["verdict"] == "valid"
    error = cluster.fab("start-job", "--update", "--name", "earlier", code=2).stderr
    assert "no longer in the inventory (h2)" in error


def test_fab_destroy_can_be_rerun_after_failing_on_a_mount_point(cluster):
    wait_for_programs(cluster)
    folder, user = cluster.folder("h1"), cluster.inventory.worker_user

    # Leave a running `python -m wc` process and a mount point in the host's directory.
    reads_stdin = [folder / "env/bin/python", "-P", "-m", "wc", "plan", "--input", "-"]
    reads_stdin += ["--config", folder / "etc/wc.json"]
    (mount_point := folder / "jobs/busy").mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "faultline-test", mount_point], check=True)
    try:
        (mount_point / "precious").touch()
        with subprocess.Popen(reads_stdin, user=user, cwd="/", stdin=subprocess.PIPE) as command:
            error = cluster.json("destroy", "--yes", code=1)["hosts"]["h1"]["error"]
            assert command.wait(SECONDS) == -signal.SIGKILL
        assert "Could not remove directories and users" in error
        assert str(mount_point) in error
        assert (mount_point / "precious").exists()
    finally:
        subprocess.run(["umount", mount_point], check=True)
    assert (folder / ".faultline").exists()

    # The next `fab destroy` removes the rest. It waits while an unrelated process is running as
    # the cluster's user, but ignores a process with that user ID in another PID namespace.
    exits_late = ["sh", "-c", f"while [ -e {folder.parent} ]; do sleep 0.1; done; sleep 1"]
    in_sandbox = ["unshare", "--pid", "--fork", "setpriv", "--reuid", user, "sh", "-c", "echo; cat"]
    with (
        subprocess.Popen(
            in_sandbox, cwd="/", stdin=subprocess.PIPE, stdout=subprocess.PIPE
        ) as sandbox,
        subprocess.Popen(exits_late, user=user, cwd="/") as unrelated,
    ):
        sandbox.stdout.readline()
        printed = cluster.fab("destroy", "--yes").stdout
        assert (unrelated.wait(), sandbox.poll()) == (0, None)
    assert printed == "changed  h1: removed\n"
    assert not folder.parent.exists()
    assert user not in [entry.pw_name for entry in pwd.getpwall()]
    assert not namespaces.of_cluster(cluster.name)

    # A further `fab destroy` finds nothing to remove.
    assert cluster.json("destroy", "--yes")["hosts"]["h1"]["changed"] == 0
