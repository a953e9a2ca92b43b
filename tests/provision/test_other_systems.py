"""Provisioning in a restricted container, and on hosts with different Redis releases."""

from __future__ import annotations

import shutil
import subprocess
import tempfile
from dataclasses import replace
from pathlib import Path

import psutil
import pytest

from tests.provision.support import MINIMAL
from tests.runner.machine import require_root
from tests.support.netns import (
    CHECKOUT,
    FAB,
    TestCluster,
    netns_cluster,
    poll,
    unique_name,
    write_inventory,
)

pytestmark = pytest.mark.cluster
#: The capabilities that root has in a default Docker container.
CAPABILITIES = "chown dac_override fowner fsetid kill setgid setuid setpcap audit_write"
CONTAINER = ("setpriv", f"--bounding-set=-all,+{',+'.join(CAPABILITIES.split())}")


def test_provisioning_works_in_a_container_with_custom_redis_and_python_paths(
    tmp_path: Path,
) -> None:
    """Redis is found only through PATH, and the inventory gives the path of Python.

    `fab destroy` must stop the user's program even though it changes directory and calls setsid.
    """
    require_root()
    with tempfile.TemporaryDirectory(dir="/opt") as folder:
        server = Path(shutil.copy("/usr/bin/redis-server", folder))
        Path(folder, "python").symlink_to("/usr/bin/python3")
        document = {
            "cluster": {"name": unique_name(), "python": f"{folder}/python"},
            "hosts": [{"name": "h1", "address": "198.18.0.1"}],
            **MINIMAL,
            "programs": [{"name": "node", "command": "sh -c 'cd /; setsid sleep 600 & wait'"}],
        }
        hide = f'mount --bind /dev/null $(realpath /usr/bin/redis-server); PATH=$PATH:{folder} "$@"'
        program = ("unshare", "--mount", "sh", "-c", hide, "sh", *CONTAINER, str(FAB))
        cluster = replace(write_inventory(tmp_path / "inventory.toml", document), program=program)
        try:
            Path(folder).chmod(0o777)
            assert "non-root users can modify" in cluster.fab("provision", code=2).stderr
            Path(folder).chmod(0o755)
            output = cluster.fab("provision").stdout
            assert "missing required capabilities" in output
            assert "Your programs on h1 will use the machine's hostname and shared memory" in output
            poll(lambda: cluster.all_run("h1"))
            assert cluster.json("provision")["hosts"]["h1"]["changed"] == 0
            pids = cluster.programs("h1")
            redis = psutil.Process(pids["redis"])
            assert (redis.exe(), redis.username()) == (str(server), f"fl-{cluster.name}-redis")
            assert f"home = {folder}\n" in (cluster.folder("h1") / "env/pyvenv.cfg").read_text()
            assert "--cap-add SYS_ADMIN" in grade_error(cluster)
            started = [
                *map(psutil.Process, pids.values()),
                *psutil.Process(pids["node"]).children(),
            ]
        finally:
            cluster.fab("destroy", "--yes")
    assert not psutil.wait_procs(started, timeout=60)[1]


def grade_error(cluster: TestCluster) -> str:
    """Return the reason why `fab grade` is refused."""
    words = [*cluster.program, "grade", "labs/reference"]
    done = subprocess.run(words, cwd=CHECKOUT, capture_output=True, text=True, check=False)
    assert done.returncode == 2
    return done.stderr


def test_sentinel_mode_requires_the_same_redis_release_on_all_hosts(tmp_path: Path) -> None:
    """The fake server reports a newer release on h3, which is checked even with `--limit h1`."""
    with tempfile.TemporaryDirectory(dir="/opt") as folder:
        server = Path(folder, "redis-server")
        server.write_text(
            "#!/bin/sh\ncase $(ip address) in *18.0.3/*) v=8.0.2 ;; *) v=7.0.15 ;; esac\n"
            "echo Redis server v=$v\n"
        )
        for path in (server, server.parent):
            path.chmod(0o755)
        with netns_cluster(tmp_path, redis={"replication": "wait", "server": str(server)}) as lab:
            for options in ((), ("--check", "--limit", "h1")):
                error = lab.fab("provision", *options, code=2).stderr
                assert "h2 has Redis 7.0, h3 has Redis 8.0" in error
            assert not lab.folder("h1").exists()
