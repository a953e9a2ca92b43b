"""Programs of the user's own, on namespaces and over SSH: provisioned, broken, removed."""

from __future__ import annotations

import tomllib
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.netns import TestCluster, netns_cluster, poll, ssh_cluster
from tests.provision.build.own_wheels import index

pytestmark = pytest.mark.cluster

#: Appends a line at each start, and answers with the lines.
NODE = """
import http.server, os, sys
with open("starts", "a") as file:
    file.write(f"{sys.argv[1]} of {os.environ['OF']}\\n")
class Answer(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(open("starts", "rb").read())
print("serves", sys.argv[1])
http.server.ThreadingHTTPServer((sys.argv[2], 7000), Answer).serve_forever()
"""
TABLES: dict[str, Any] = {
    "programs": [
        {
            "name": "node",
            "command": "python3 node.py {host} {address}",
            "ready": "http:7000/",
            "environment": {"OF": "{peers:7000}"},
        }
    ]
}
KINDS: dict[str, Callable[..., Any]] = {"netns": netns_cluster, "ssh": ssh_cluster}


def starts(cluster: TestCluster, host: str) -> list[str]:
    return (cluster.folder(host) / "programs/node/starts").read_text().splitlines()


@pytest.mark.parametrize("kind", KINDS)
def test_a_program_from_its_begin_to_its_end(tmp_path: Path, kind: str) -> None:
    (tmp_path / "node.py").write_text(NODE)
    with KINDS[kind](tmp_path, hosts=2, **TABLES) as cluster:
        cluster.edit(lambda document: document["cluster"].update(counting=False))
        cluster.fab("provision")
        poll(lambda: cluster.all_run("h1"))
        assert list(cluster.programs("h1")) == ["node"]
        log = cluster.json("logs", "--host", "h1", "--process", "node")["lines"]
        assert log[0] == "serves h1"
        again = cluster.json("provision")["hosts"]
        assert [host["changed"] for host in again.values()] == [0, 0]

        # It is killed, paused and stopped by its name.
        killed = cluster.json("kill", "--host", "h2")["killed"]
        assert [(hit["host"], hit["target"]) for hit in killed] == [("h2", "node")]
        cluster.fab("wait-ready")
        assert starts(cluster, "h2") == ["h2 of 198.18.0.1:7000"] * 2
        cluster.fab("pause", "--process", "node", "--host", "h1")
        assert cluster.json("status", code=1)["hosts"]["h1"]["not_ready"] == {"node": "is paused"}
        cluster.fab("wait-ready", "--timeout", "0", code=1)
        cluster.fab("resume")
        cluster.fab("stop", "--all", "--for", "0.5")
        cluster.fab("wait-ready")

        # A new file restarts it, and its data stay; `restart --empty` deletes them.
        (tmp_path / "node.py").write_text(NODE.replace("serves", "serves again"))
        before = len(starts(cluster, "h1"))
        cluster.fab("provision", "--limit", "h1")
        assert len(starts(cluster, "h1")) == before + 1
        cluster.fab("restart", "--empty")
        assert starts(cluster, "h1") == ["h1 of 198.18.0.2:7000"]

        refused = cluster.fab("start-job", "--input", "/etc/passwd", code=2).stderr
        assert "counting = false" in refused
        assert "no Redis" in refused
        folder = cluster.folder("h1")
        cluster.fab("destroy", "--yes")
        assert not folder.exists()


def test_a_program_that_does_not_start(tmp_path: Path) -> None:
    """Expect the reason, without a wait: a file that is not there, and a misspelt program."""
    programs = [{"name": "node", "command": "pyton3 node.py", "files": ["missing"]}]
    with netns_cluster(tmp_path, hosts=1, programs=programs) as cluster:
        cluster.edit(lambda document: document["cluster"].update(counting=False))
        assert f"{tmp_path}/missing does not exist" in cluster.fab("provision", code=1).stdout
        # Root may read more than the user who put a link there.
        (tmp_path / "missing").symlink_to("/etc/shadow")
        assert "points outside" in cluster.fab("provision", code=1).stdout
        (tmp_path / "missing").unlink()
        (tmp_path / "missing").touch()
        said = cluster.fab("provision", code=1).stdout
        assert "Could not bring up node: pyton3: no such program on this host" in said


#: Its check prints who runs it and where, and asks whether the other program runs.
ROLES = """
[[programs]]
name = "redis"
init.h1 = "sh -c 'echo init >> inits'"
init.others = "sh -c 'echo init >> inits; python3 ask.py {h1}'"
command = "python3 node.py {host} {address}"
environment = { OF = "none" }
ready.h1 = "http:7000/"
ready.others = "run:python3 ask.py {address}"

[[programs]]
name = "sentinel"
hosts = ["h1"]
command = "sh -c 'echo started >> {host}.conf; exec sleep 9999'"
environment = { WORD = "no" }
ready = "run:sh -c 'echo $WORD $(id -un) $(hostname) $PWD; test ! -e hold && python3 ask.py {h2}'"
"""
ASK = "import socket, sys\nsocket.create_connection((sys.argv[1], 7000), 2)\n"


def test_programs_that_differ_and_need_each_other(tmp_path: Path) -> None:
    """Given an init on h2 that fails until h1 answers, and a check on h1 that waits for h2."""
    for name, text in {"node.py": NODE, "ask.py": ASK, "h1.conf": "shipped\n"}.items():
        (tmp_path / name).write_text(text)
    with netns_cluster(tmp_path, hosts=2, **tomllib.loads(ROLES)) as cluster:
        cluster.edit(lambda document: document["cluster"].update(counting=False))
        cluster.fab("provision")
        watcher = cluster.folder("h1") / "programs/sentinel"

        # A kill repeats no init, and replaces no file.
        for name in ("redis", "sentinel"):
            cluster.fab("kill", "--process", name, "--all")
        cluster.fab("wait-ready")
        for host in ("h1", "h2"):
            assert (cluster.folder(host) / "programs/redis/inits").read_text() == "init\n"
        poll(lambda: (watcher / "h1.conf").read_text() == "shipped\nstarted\nstarted\n")
        assert "counting = false" in cluster.fab("wipe-redis", "--yes", code=2).stderr

        (watcher / "hold").touch()
        reason = cluster.json("status", code=1)["hosts"]["h1"]["not_ready"]["sentinel"]
        user = cluster.inventory.worker_user
        assert f"exit code 1: no {user} h1 {watcher}" in reason
        cluster.fab("restart", "--empty")
        poll(lambda: (watcher / "h1.conf").read_text() == "shipped\nstarted\n")


def test_a_program_that_needs_a_package(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Expect its own words and the remedy, and with `pip` that it runs."""
    index(tmp_path, monkeypatch, {"colours": []})
    (tmp_path / "node.py").write_text(f"import colours\n{NODE}")
    with netns_cluster(tmp_path, hosts=1, **TABLES) as cluster:

        def write(**keys: Any) -> None:
            cluster.edit(lambda document: document["programs"][0].update(keys))

        cluster.edit(lambda document: document["cluster"].update(counting=False))
        write(command="python3 node.py {host} {address} > log")
        assert "sh -c '...'" in cluster.fab("provision", code=2).stderr
        write(command="python3 node.py {host} {address}")
        said = cluster.fab("provision", code=1).stdout
        assert "keeps exiting" in said
        assert "ModuleNotFoundError: No module named 'colours'" in said
        assert "the system's packages" in said
        assert 'Set pip = ["colours"]' in said

        write(pip=["colors"])
        assert 'node: pip = ["colors"]: ' in cluster.fab("provision", code=1).stdout
        write(pip=["colours"])
        environments = cluster.folder("h1").parent / "env"
        assert cluster.json("provision", "--check")["hosts"]["h1"]["changed"]
        assert not list(environments.glob("pip-*"))
        cluster.fab("provision")
        assert cluster.json("provision")["hosts"]["h1"]["changed"] == 0

        write(pip=[])
        (tmp_path / "node.py").write_text(NODE)
        cluster.fab("provision")
        assert not list(environments.glob("pip-*"))
