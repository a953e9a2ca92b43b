"""The programs that hosts run: missing ones are named, and the inventory may name another Redis."""

from __future__ import annotations

import shutil
import tempfile
from dataclasses import replace
from pathlib import Path

import pytest

from provision.host import namespaces
from tests.netns import CHECKOUT, FAB, netns_cluster, poll

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("provision")]
PROGRAMS = str(CHECKOUT / "provision/system_programs.py")
#: Runs a command where there are no redis-server and no apt-get, but dnf.
FEDORA = """
for name in redis-server apt-get; do mount --bind /dev/null $(readlink -f $(command -v $name)); done
mount -t tmpfs tmpfs /usr/local/sbin && cp /bin/true /usr/local/sbin/dnf && exec "$@"
"""


def test_missing_programs_are_named_before_anything_is_made(tmp_path: Path) -> None:
    """Given a machine with another package manager, and without Redis. Expect its command, and no
    change."""
    with netns_cluster(tmp_path, hosts=1) as cluster:
        on_fedora = ("unshare", "--mount", "sh", "-c", FEDORA, "sh")
        there = replace(cluster, program=(*on_fedora, str(FAB)))
        said = there.fab("provision", code=2).stderr
        assert all(fact in said for fact in ("find redis-server", "`dnf install valkey`", "conda"))
        assert namespaces.of_cluster(cluster.name) == []
        assert not cluster.folder("h1").exists()
        findings = {f["subject"]: f for f in there.json("doctor", code=1)["findings"]}
        assert "`dnf install valkey`" in findings["redis-server"]["fix"]
        # Scripts ask the same before any package of Python is there.
        script = replace(cluster, program=(*on_fedora, "python3", "-I", "-S", PROGRAMS))
        assert script.fab("--packages", code=1).stdout == "valkey\n"
        cluster.edit(lambda document: document.update(redis={"server": "/opt/redis-server"}))
        assert script.fab().stdout == ""


def test_the_inventory_names_a_redis_server(tmp_path: Path) -> None:
    """Given a server in a folder that others may enter or not. Expect it to run, or a refusal."""
    with tempfile.TemporaryDirectory(dir="/opt") as folder:
        server = Path(shutil.copy("/usr/bin/redis-server", f"{folder}/valkey-server"))
        with netns_cluster(tmp_path, hosts=1, redis={"server": str(server)}) as cluster:
            said = cluster.fab("provision", code=2).stderr
            assert f'[redis] server = "{server}": The Redis user cannot access' in said
            server.parent.chmod(0o755)
            cluster.fab("provision")
            poll(lambda: cluster.all_run("h1"))
            process = cluster.programs("h1")["redis"]
            assert Path(f"/proc/{process}/exe").resolve() == server


def test_a_container_without_a_capability_is_refused(tmp_path: Path) -> None:
    """Given root that cannot see other users' processes. Expect the flag, and no change."""
    with netns_cluster(tmp_path, hosts=1) as cluster:
        inside = replace(cluster, program=("setpriv", "--bounding-set", "-sys_ptrace", str(FAB)))
        assert "with --cap-add SYS_PTRACE" in inside.fab("provision", code=2).stderr
        assert namespaces.of_cluster(cluster.name) == []
