"""Hosts work in an imitation of an ordinary user's Podman container, also after a restart."""

import json
import os
import subprocess
from dataclasses import dataclass
from pathlib import Path

import pytest

from provision.connect.contract import namespace_exists
from tests.end_to_end.support import count_of
from tests.provision.support import MINIMAL
from tests.runner.machine import require_root
from tests.support.netns import FAB, FAB_SECONDS, TestCluster, unique_name, write_inventory

pytestmark = pytest.mark.cluster

#: Joins the user namespace $0. Because part of /sys is masked, no new sysfs can be mounted there.
ENTER = """
mount -t tmpfs tmpfs /sys/fs
exec nsenter --user="$0" unshare --mount --net --pid --fork --kill-child --mount-proc "$@"
"""
#: Mounts the directories that the container keeps when it stops.
START = """
mount --bind run /run
mount --bind lib /var/lib
mount --bind etc /etc
ip link set lo up
"""


@dataclass
class Container:
    cluster: TestCluster
    user_namespace: str
    folder: Path

    def run(self, script, code=0):
        """Start the container, run a script, and stop it, which ends its processes and mounts."""
        enter = ["unshare", "--mount", "sh", "-ec", ENTER, self.user_namespace]
        variables = {
            "PATH": f"{FAB.parent}:{os.environ['PATH']}",
            "FAULTLINE_INVENTORY": str(self.cluster.path),
        }
        done = subprocess.run(
            [*enter, "bash", "-ec", f"{START}{script}\nexit"],
            cwd=self.folder,
            env=os.environ | variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=FAB_SECONDS,
            check=False,
        )
        assert done.returncode == code, f"{script}\n{done.stdout}\n{done.stderr}"
        return done


@pytest.fixture
def user_namespace():
    """The path of a new user namespace, in which every user and group keeps its ID."""
    require_root()
    command = ["unshare", "--user", "sh", "-c", "echo; exec cat"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        holder.stdout.readline()
        for name in ("uid_map", "gid_map"):
            ranges = map(str.split, Path("/proc/self", name).read_text().splitlines())
            identity = "".join(f"{first} {first} {count}\n" for first, _, count in ranges)
            Path(f"/proc/{holder.pid}", name).write_text(identity)
        yield f"/proc/{holder.pid}/ns/user"


@pytest.fixture
def container(user_namespace, tmp_path):
    for name in ("run", "lib"):
        (tmp_path / name).mkdir(mode=0o755)
    # Other tests add users meanwhile, so temporary files may vanish and lock files may be copied.
    subprocess.run(["cp", "-a", "/etc", tmp_path], check=False)
    for lock in tmp_path.glob("etc/*.lock"):
        lock.unlink()

    settings = {"name": unique_name(), "connection": "netns", "hosts": 1}
    cluster = write_inventory(tmp_path / "inventory.toml", {"cluster": settings, **MINIMAL})
    return Container(cluster, user_namespace, tmp_path)


def test_doctor_finds_that_namespaces_work(container):
    findings = json.loads(container.run("faultline doctor --json").stdout)["findings"]
    working = {finding["subject"] for finding in findings if finding["level"] == "ok"}
    assert {"network namespaces", "veth", "bridge"} <= working


def test_a_restart_is_like_a_reboot(container):
    container.cluster.fab("provision", "--check")  # downloads packages, which the container cannot
    container.run("""
        faultline provision
        echo one two one >/var/lib/words
        chmod 644 /var/lib/words
        faultline start-job --name kept --input /var/lib/words
        faultline verify
        faultline slow-worker --cpu 50 --for 1h --unmeasured
        rm /var/lib/words
    """)
    assert list(container.folder.glob("run/netns/*"))
    assert list(container.folder.glob("run/faultline-cpu/**/limit"))

    assert "faultline provision" in container.run("faultline start-job", code=2).stderr
    refusal = container.run("faultline destroy --limit h1 --yes", code=2).stderr
    assert "only copy of job kept" in refusal

    top = container.run("faultline provision >&2; faultline top --json").stdout
    assert count_of(json.loads(top)) == {"one": 2, "two": 1}
    assert not list(container.folder.glob("run/faultline-cpu/**/limit"))

    container.run("faultline destroy --yes")
    for pattern in ("run/netns/*", "run/faultline*", "lib/*"):
        assert not list(container.folder.glob(pattern))


def test_only_a_mounted_namespace_exists(tmp_path):
    (tmp_path / "stale").touch()
    assert not namespace_exists(tmp_path / "stale")
    assert not namespace_exists(tmp_path / "missing")
    assert not namespace_exists(Path("/proc"))  # a mount point, but not a namespace
    assert namespace_exists(Path("/proc/self/ns/net"))
