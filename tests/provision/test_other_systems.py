"""Controllers and hosts that lack something: calls of Linux, capabilities, the system's Python."""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
from dataclasses import replace
from pathlib import Path

import psutil
import pytest

from tests.machine import require_root
from tests.netns import (
    CHECKOUT,
    FAB,
    TestCluster,
    netns_cluster,
    poll,
    ssh_cluster,
    unique_name,
    write_inventory,
)

pytestmark = pytest.mark.cluster
#: Root with the capabilities of a default container.
CAPABILITIES = "chown dac_override fowner fsetid kill setgid setuid setpcap audit_write"
CONTAINER = ("setpriv", f"--bounding-set=-all,+{',+'.join(CAPABILITIES.split())}")
#: A controller without /proc and without the calls that only Linux has.
NOT_LINUX = """
import os, sys
for name in ("memfd_create", "pidfd_open", "O_PATH", "sched_getaffinity"):
    vars(os).pop(name, None)
def hide(event, given):
    if event in ("open", "os.listdir") and str(given[0]).startswith("/proc"):
        raise FileNotFoundError(2, "No such file or directory", str(given[0]))
sys.addaudithook(hide)
from faultline.__main__ import main
main()
"""


def test_a_containers_root_with_programs_elsewhere(tmp_path: Path) -> None:
    """Given a Redis that only PATH has, a named Python, and a program that leaves its folder.
    Expect hosts to run these as users of their own, and destroy to end them all."""
    require_root()
    with tempfile.TemporaryDirectory(dir="/opt") as folder:
        server = Path(shutil.copy("/usr/bin/redis-server", folder))
        Path(folder, "python").symlink_to("/usr/bin/python3")
        document = {
            "cluster": {"name": unique_name(), "python": f"{folder}/python"},
            "hosts": [{"name": "h1", "address": "198.18.0.1"}],
            "workers": {"per_host": 1},
            "programs": [{"name": "node", "command": "sh -c 'cd /; setsid sleep 600 & wait'"}],
        }
        hide = f'mount --bind /dev/null $(realpath /usr/bin/redis-server); PATH=$PATH:{folder} "$@"'
        program = ("unshare", "--mount", "sh", "-c", hide, "sh", *CONTAINER, str(FAB))
        cluster = replace(write_inventory(tmp_path / "inventory.toml", document), program=program)
        try:
            Path(folder).chmod(0o777)
            assert "non-root users can modify" in cluster.fab("provision", code=2).stderr
            Path(folder).chmod(0o755)
            shown = cluster.fab("provision").stdout
            assert "missing required capabilities" in shown
            assert "Your programs on h1 will use the machine's hostname and shared memory" in shown
            poll(lambda: cluster.all_run("h1"))
            assert cluster.json("provision")["hosts"]["h1"]["changed"] == 0
            pids = cluster.programs("h1")
            redis = psutil.Process(pids["redis"])
            assert (redis.exe(), redis.username()) == (str(server), f"fl-{cluster.name}-redis")
            assert f"home = {folder}\n" in (cluster.folder("h1") / "env/pyvenv.cfg").read_text()
            assert "--cap-add SYS_ADMIN" in grade(cluster)
            started = [
                *map(psutil.Process, pids.values()),
                *psutil.Process(pids["node"]).children(),
            ]
        finally:
            cluster.fab("destroy", "--yes")
    assert not psutil.wait_procs(started, timeout=60)[1]


def grade(cluster: TestCluster) -> str:
    """Return the reason why `fab grade` is refused."""
    words = [*cluster.program, "grade", "labs/reference"]
    done = subprocess.run(words, cwd=CHECKOUT, capture_output=True, text=True, check=False)
    assert done.returncode == 2
    return done.stderr


def test_servers_that_copy_each_other_must_be_of_one_release(tmp_path: Path) -> None:
    with tempfile.TemporaryDirectory(dir="/opt") as folder:
        server = Path(folder, "redis-server")
        server.write_text(
            "#!/bin/sh\ncase $(ip address) in *18.0.3/*) v=8.0.2 ;; *) v=7.0.15 ;; esac\n"
            "echo Redis server v=$v\n"
        )
        for path in (server, server.parent):
            path.chmod(0o755)
        with netns_cluster(tmp_path, redis={"replication": "wait", "server": str(server)}) as lab:
            for limit in ("h1,h2,h3", "h1"):
                said = lab.fab("provision", "--limit", limit, code=2).stderr
                assert "h2 has Redis 7.0, h3 has Redis 8.0" in said
            assert not lab.folder("h1").exists()


@pytest.mark.needs("openssh-client", "openssh-server")
def test_a_controller_without_linux(tmp_path: Path) -> None:
    program = (sys.executable, "-c", NOT_LINUX)
    with ssh_cluster(tmp_path, hosts=1, workers={"per_host": 1}) as made:
        cluster = replace(made, program=program)
        cluster.fab("doctor")
        cluster.fab("provision")
        cluster.fab("start-job", "--local", "--input", "/usr/share/common-licenses/GPL-3")
        assert cluster.json("verify")["verdict"] == "valid"
    here = replace(
        write_inventory(tmp_path / "here.toml", {"cluster": {"name": "here"}}), program=program
    )
    assert "require Linux" in here.fab("provision", code=2).stderr
