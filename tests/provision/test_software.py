"""Provisioning checks that the required programs and capabilities are available."""

from __future__ import annotations

import shutil
import tempfile
from dataclasses import replace
from pathlib import Path

import pytest

from provision.host import namespaces
from tests.provision.support import MINIMAL, provision
from tests.support.netns import CHECKOUT, FAB, netns_cluster, poll

pytestmark = pytest.mark.cluster
PROGRAMS = str(CHECKOUT / "provision/system_programs.py")
#: A shell script that runs a command as if on Fedora, with dnf but no apt-get or redis-server.
FEDORA = """
for name in redis-server apt-get; do mount --bind /dev/null $(readlink -f $(command -v $name)); done
mount -t tmpfs tmpfs /usr/local/sbin && cp /bin/true /usr/local/sbin/dnf && exec "$@"
"""


def test_missing_programs_are_reported_with_the_command_that_installs_them(tmp_path: Path) -> None:
    with netns_cluster(tmp_path, hosts=1) as cluster:
        on_fedora = ("unshare", "--mount", "sh", "-c", FEDORA, "sh")
        fedora = replace(cluster, program=(*on_fedora, str(FAB)))
        error = fedora.fab("provision", code=2).stderr
        assert all(fact in error for fact in ("find redis-server", "`dnf install valkey`", "conda"))
        assert namespaces.of_cluster(cluster.name) == []
        assert not cluster.folder("h1").exists()
        findings = {f["subject"]: f for f in fedora.json("doctor", code=1)["findings"]}
        assert "`dnf install valkey`" in findings["redis-server"]["fix"]
        # The shell scripts run system_programs.py directly, before any packages are installed.
        script = replace(cluster, program=(*on_fedora, "python3", "-I", "-S", PROGRAMS))
        assert script.fab("--packages", code=1).stdout == "valkey\n"
        cluster.edit(lambda document: document.update(redis={"server": "/opt/redis-server"}))
        assert script.fab().stdout == ""


def test_a_custom_redis_server_is_used_if_the_redis_user_can_access_it(tmp_path: Path) -> None:
    with tempfile.TemporaryDirectory(dir="/opt") as folder:
        server = Path(shutil.copy("/usr/bin/redis-server", f"{folder}/valkey-server"))
        with netns_cluster(tmp_path, hosts=1, redis={"server": str(server)}, **MINIMAL) as cluster:
            error = cluster.fab("provision", code=2).stderr
            assert f'[redis] server = "{server}": The Redis user cannot access' in error
            server.parent.chmod(0o755)
            provision(cluster)
            poll(lambda: "redis" in cluster.programs("h1"))
            process = cluster.programs("h1")["redis"]
            assert Path(f"/proc/{process}/exe").resolve() == server


def test_provisioning_is_refused_in_a_container_that_lacks_cap_sys_ptrace(tmp_path: Path) -> None:
    """Without CAP_SYS_PTRACE, root cannot inspect the processes of other users."""
    with netns_cluster(tmp_path, hosts=1) as cluster:
        inside = replace(cluster, program=("setpriv", "--bounding-set", "-sys_ptrace", str(FAB)))
        assert "with --cap-add SYS_PTRACE" in inside.fab("provision", code=2).stderr
        assert namespaces.of_cluster(cluster.name) == []
