"""A user's own Fabric tasks, and `Cluster.connection`, on each kind of host."""

from __future__ import annotations

import io
import os
import secrets
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest
from fabric import ThreadingGroup
from invoke import CommandTimedOut, Responder, UnexpectedExit

import faultline
from faultline.dispatch.connection import Connection
from faultline.dispatch.temporary_cluster import write_inventory
from tests.machine import needs_namespaces
from tests.netns import (
    CHECKOUT,
    FAB,
    SECONDS,
    TestCluster,
    netns_cluster,
    poll,
    ssh_cluster,
    unique_name,
)

pytestmark = pytest.mark.cluster
TASKS = '''
from fabric import task

@task
def where(c, word="in"):
    """Say where."""
    c.run(f"echo {c.host} {word} $(basename $PWD)")

@task(hosts=["h2"])
def second(c, command):
    c.run(command)
'''
WITHOUT_ROOT = """
import faultline, io, os
cluster = faultline.Cluster()
try:
    cluster.provision()
    c = cluster.connection("h1")
    c.put(io.BytesIO(b"ip -brief address"), "script")
    print("198.18.0.1/24" in c.sudo("sh script", hide=True).stdout, os.geteuid())
finally:
    cluster.destroy(yes=True)
"""


@pytest.fixture(scope="module", params=["netns", "loopback", "ssh"])
def cluster(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[TestCluster]:
    """Hosts h1 and h2, and h3, which is not provisioned. A fabfile with TASKS is beside them."""
    folder = tmp_path_factory.mktemp(request.param)
    (folder / "fabfile.py").write_text((CHECKOUT / "fabfile.py").read_text() + TASKS)
    make = ssh_cluster if request.param == "ssh" else netns_cluster
    with make(folder, workers={"per_host": 1}) as cluster:
        cluster.edit(lambda it: it["cluster"].update(connection=request.param))
        cluster.fab("provision", "--limit", "h1,h2")
        yield cluster


@pytest.fixture
def c(cluster: TestCluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[Connection]:
    monkeypatch.setattr("sys.stdin", io.StringIO())  # Fabric reads it, which pytest's refuses
    with faultline.Cluster(cluster.path).connection("h1") as connection:
        yield connection


def start(cluster: TestCluster, *words: str | Path) -> subprocess.Popen[str]:
    return subprocess.Popen(
        words,
        cwd=cluster.path.parent,
        env=os.environ | {"FAULTLINE_INVENTORY": str(cluster.path)},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )


def typed(cluster: TestCluster, *words: str | Path, code: int = 0) -> str:
    process = start(cluster, *words)
    printed = process.communicate(timeout=SECONDS)[0]
    assert process.returncode == code, printed
    return printed


def endless() -> list[str]:
    return ["sleep", f"600.{secrets.randbelow(10**9)}"]


def runs(words: list[str]) -> bool:
    return any(process.info["cmdline"] == words for process in psutil.process_iter(["cmdline"]))


def test_fab_runs_a_task_on_hosts(cluster: TestCluster) -> None:
    assert typed(cluster, FAB, "-H", "h1,h2", "where", "--word=-") == "h1 - h1\nh2 - h2\n"
    assert typed(cluster, FAB, "second", "basename $PWD; exit 7", code=7) == "h2\n"
    program = FAB.with_name("faultline")
    assert typed(cluster, program, "-H", "h2,h1", "--", "basename", "$PWD") == "h2\nh1\n"
    # If one name is wrong, expect the task to run nowhere
    refusal = typed(cluster, FAB, "-H", "h1,db", "where", code=2)
    assert f'no host "db" in {cluster.path}' in refusal
    assert refusal.endswith("h1, h2, h3.\n")
    assert refusal.count("\n") == 1
    assert "fab provision" in typed(cluster, FAB, "where", "-H", "h3", code=2)


def test_own_tasks_are_listed_and_cannot_replace_ours(tmp_path: Path) -> None:
    fabfile, nowhere = tmp_path / "fabfile.py", TestCluster(tmp_path / "none.toml")
    fabfile.write_text((CHECKOUT / "fabfile.py").read_text() + TASKS)
    assert typed(nowhere, FAB, "-l").endswith("  second\n  where           Say where.\n")
    assert "--word" in typed(nowhere, FAB, "--help", "where")
    assert "--command" in typed(nowhere, FAB, "second", "--help")
    fabfile.write_text(fabfile.read_text().replace("second", "status"))
    assert "Rename your task" in typed(nowhere, FAB, "status", code=2)


def test_options_of_run(cluster: TestCluster, c: Connection) -> None:
    with c.cd("etc"), c.prefix("A=1"), pytest.raises(UnexpectedExit) as failed:
        c.run("pwd; echo $A$B >&2; exit 3", env={"B": "2"})
    result = failed.value.result
    assert (result.stdout, result.stderr) == (f"{cluster.folder('h1')}/etc\n", "12\n")
    assert (result.exited, result.connection) == (3, c)
    assert c.run("cat", in_stream=io.StringIO("é\\n\0\n\n%")).stdout == "é\\n\0\n\n%"
    answer = Responder("name: ", "Ada\n")
    asked = c.run("test -t 0 && read -p 'name: ' n && echo hello $n", pty=True, watchers=[answer])
    assert asked.stdout.endswith("hello Ada\r\n")
    assert c.sudo("whoami", user="nobody").stdout == "nobody\n"
    assert c.local("pwd").stdout == f"{Path.cwd()}\n"
    with pytest.raises(faultline.Error, match="port forwarding"):
        c.forward_local(6379)
    with ThreadingGroup.from_connections(
        [c, faultline.Cluster(cluster.path).connection("h2")]
    ) as g:
        networks = {result.stdout for result in g.run("readlink /proc/self/ns/net").values()}
    assert len(networks) == (1 if cluster.inventory.cluster.connection == "loopback" else 2)


def test_put_and_get(cluster: TestCluster, c: Connection, tmp_path: Path) -> None:
    file = tmp_path / "it's bytes"
    file.write_bytes(bytes(range(256)) * 1000)
    file.chmod(0o750)
    assert c.put(file, "etc").remote == f"{cluster.folder('h1')}/etc/{file.name}"
    c.get(f"etc/{file.name}", f"{tmp_path}/{{host}}/")
    back = tmp_path / "h1" / file.name
    assert (back.read_bytes(), back.stat().st_mode) == (file.read_bytes(), file.stat().st_mode)
    with pytest.raises(FileNotFoundError, match=r"h1: .*none"):
        c.get("none", io.BytesIO())


def test_a_command_ends_with_its_caller(cluster: TestCluster, c: Connection) -> None:
    sleep = endless()
    line = f"{' '.join(sleep)} & true"  # the shell ends, and its child keeps the output open
    for number, code in ((signal.SIGINT, 130), (signal.SIGKILL, -9)):
        with start(cluster, FAB, "second", line) as fab:
            poll(lambda: runs(sleep))
            fab.send_signal(number)
            assert fab.wait(SECONDS) == code
        poll(lambda: not runs(sleep))
    with pytest.raises(CommandTimedOut):
        c.run(line, timeout=0.5)
    poll(lambda: not runs(sleep))
    with c:  # closing the terminal is not enough to end this command
        c.run(f"trap '' HUP; {' '.join(sleep)}", pty=True, asynchronous=True)
        poll(lambda: runs(sleep))
    poll(lambda: not runs(sleep))


def test_a_caller_that_cannot_see_exit_codes_is_refused(c: Connection) -> None:
    # If SIGCHLD is ignored, expect an error instead of exit code 0
    previous = signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    try:
        with pytest.raises(faultline.Error, match="SIGCHLD"):
            c.run("false")
    finally:
        signal.signal(signal.SIGCHLD, previous)


@needs_namespaces
def test_without_root_the_program_stays_outside(tmp_path: Path) -> None:
    # Given a program that is user 1000 to the kernel, and can still read the checkout
    user = ("unshare", "--map-user=1000", "--map-group=1000", "env", f"XDG_DATA_HOME={tmp_path}")
    write_inventory(tmp_path / "own.toml", unique_name(), {}, hosts=1)
    cluster = TestCluster(tmp_path / "own.toml")
    assert typed(cluster, *user, sys.executable, "-c", WITHOUT_ROOT) == "True 1000\n"
