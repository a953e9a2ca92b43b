"""Custom Fabric tasks and `Cluster.connection`, on each kind of host."""

from __future__ import annotations

import io
import os
import secrets
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import psutil
import pytest
from fabric import ThreadingGroup
from invoke import CommandTimedOut, Responder, UnexpectedExit

import faultline
from faultline.cluster.dispatch.connection import Connection
from provision.host import namespaces
from tests.runner.machine import needs_namespaces
from tests.support import forked
from tests.support.netns import (
    CHECKOUT,
    FAB,
    SECONDS,
    TestCluster,
    netns_cluster,
    poll,
    ssh_cluster,
    unique_name,
    write_inventory,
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
IDLE_PROGRAM = {"name": "idle", "command": "sleep 600"}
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
    """A cluster with hosts h1 and h2. Its directory has a fabfile that defines TASKS.

    A connection only needs a host's network, directory and Python, so the fixture creates just
    these three things. The last test in this file uses a fully provisioned host.
    """
    folder = tmp_path_factory.mktemp(request.param)
    (folder / "fabfile.py").write_text((CHECKOUT / "fabfile.py").read_text() + TASKS)
    make = ssh_cluster if request.param == "ssh" else netns_cluster
    with make(folder, hosts=2) as cluster:
        cluster.edit(lambda it: it["cluster"].update(connection=request.param))
        if request.param == "netns":
            namespaces.create(cluster.inventory, cluster.inventory.hosts)
        for host in map(cluster.folder, ("h1", "h2")):
            (host / "etc").mkdir(parents=True)
            (host / "env").symlink_to(sys.prefix)
        yield cluster
        shutil.rmtree(cluster.folder("h1").parent)


@pytest.fixture
def c(cluster: TestCluster) -> Iterator[Connection]:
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


def fab(cluster: TestCluster, *words: str, code: int = 0) -> str:
    """Run `fab` with the fabfile next to the cluster's inventory, and return all its output."""
    with mock.patch.dict(os.environ, FAULTLINE_INVENTORY=str(cluster.path)):
        done = forked.run([str(FAB), *words], cluster.path.parent, SECONDS)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


def unique_sleep() -> list[str]:
    """Return a long-running command that `is_running` can tell apart from all others."""
    return ["sleep", f"600.{secrets.randbelow(10**9)}"]


def is_running(words: list[str]) -> bool:
    return any(process.info["cmdline"] == words for process in psutil.process_iter(["cmdline"]))


def test_fab_runs_a_custom_task_on_the_chosen_hosts(cluster: TestCluster) -> None:
    assert fab(cluster, "-H", "h1,h2", "where", "--word=-") == "h1 - h1\nh2 - h2\n"
    assert fab(cluster, "second", "basename $PWD; exit 7", code=7) == "h2\n"


def test_the_faultline_program_runs_a_shell_command_on_hosts(cluster: TestCluster) -> None:
    with start(cluster, FAB.with_name("faultline"), "-H", "h2,h1", "--", "basename", "$PWD") as run:
        assert (run.communicate()[0], run.returncode) == ("h2\nh1\n", 0)


def test_a_task_does_not_run_on_any_host_if_one_host_is_unknown(cluster: TestCluster) -> None:
    refusal = fab(cluster, "-H", "h1,db", "where", code=2)
    assert f'no host "db" in {cluster.path}' in refusal
    assert refusal.endswith("h1, h2.\n")
    assert refusal.count("\n") == 1


def test_a_custom_task_fails_with_a_hint_if_its_host_is_not_provisioned(
    cluster: TestCluster,
) -> None:
    environment = cluster.folder("h2") / "env"
    environment.unlink()
    try:
        assert "fab provision" in fab(cluster, "where", "-H", "h2", code=2)
    finally:
        environment.symlink_to(sys.prefix)


@needs_namespaces
def test_a_connection_error_suggests_provisioning_if_the_namespace_is_missing(
    tmp_path: Path,
) -> None:
    settings = {"cluster": {"name": unique_name(), "connection": "netns"}}
    cluster = write_inventory(tmp_path / "own.toml", settings)
    with pytest.raises(faultline.Error, match="fab provision"):
        faultline.Cluster(cluster.path).connection("h1").open()


def test_custom_tasks_appear_in_the_command_list_and_in_the_help(tmp_path: Path) -> None:
    fabfile, nowhere = tmp_path / "fabfile.py", TestCluster(tmp_path / "none.toml")
    fabfile.write_text((CHECKOUT / "fabfile.py").read_text() + TASKS)
    assert fab(nowhere, "-l").endswith("  second\n  where           Say where.\n")
    assert "--word" in fab(nowhere, "--help", "where")
    assert "--command" in fab(nowhere, "second", "--help")

    # A custom task is refused if it has the name of a built-in command.
    fabfile.write_text(fabfile.read_text().replace("second", "status"))
    assert "Rename your task" in fab(nowhere, "status", code=2)


def test_a_connection_supports_the_standard_fabric_features(
    cluster: TestCluster, c: Connection
) -> None:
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


def test_commands_get_an_empty_input_if_stdin_cannot_be_read(c, monkeypatch, tmp_path):
    with (tmp_path / "output").open("w") as unreadable:  # like pytest's, even with `-s`
        monkeypatch.setattr("sys.stdin", unreadable)
        for run in (c.run, c.sudo, c.local):
            assert run("cat").stdout == ""
            answer = Responder("name: ", "Ada\n")
            asked = run("printf 'name: '; head -n 1", watchers=[answer])
            assert asked.stdout == "name: Ada\n"


def test_file_transfers_preserve_contents_and_permissions(
    cluster: TestCluster, c: Connection, tmp_path: Path
) -> None:
    file = tmp_path / "it's bytes"
    file.write_bytes(bytes(range(256)) * 1000)
    file.chmod(0o750)
    assert c.put(file, "etc").remote == f"{cluster.folder('h1')}/etc/{file.name}"
    c.get(f"etc/{file.name}", f"{tmp_path}/{{host}}/")
    back = tmp_path / "h1" / file.name
    assert (back.read_bytes(), back.stat().st_mode) == (file.read_bytes(), file.stat().st_mode)
    with pytest.raises(FileNotFoundError, match=r"h1: .*none"):
        c.get("none", io.BytesIO())


def test_a_command_is_killed_when_its_caller_stops_waiting(
    cluster: TestCluster, c: Connection
) -> None:
    sleep = unique_sleep()
    line = f"{' '.join(sleep)} & true"  # the shell exits, but `sleep` keeps stdout open
    for number, code in ((signal.SIGINT, 130), (signal.SIGKILL, -9)):
        with start(cluster, FAB, "second", line) as caller:
            poll(lambda: is_running(sleep))
            caller.send_signal(number)
            assert caller.wait(SECONDS) == code
        poll(lambda: not is_running(sleep))
    with pytest.raises(CommandTimedOut):
        c.run(line, timeout=0.5)
    poll(lambda: not is_running(sleep))
    with c:  # the command ignores SIGHUP, so closing its terminal is not enough to end it
        c.run(f"trap '' HUP; {' '.join(sleep)}", pty=True, asynchronous=True)
        poll(lambda: is_running(sleep))
    poll(lambda: not is_running(sleep))


def test_a_connection_refuses_to_run_commands_if_sigchld_is_ignored(c: Connection) -> None:
    """With SIGCHLD ignored, every command would seem to exit with code 0."""
    previous = signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    try:
        with pytest.raises(faultline.Error, match="SIGCHLD"):
            c.run("false")
    finally:
        signal.signal(signal.SIGCHLD, previous)


@needs_namespaces
def test_sudo_runs_inside_the_host_while_the_caller_stays_unprivileged(tmp_path: Path) -> None:
    # The program runs as user 1000 in a user namespace, so it can still read the checkout.
    user = ("unshare", "--map-user=1000", "--map-group=1000", "env", f"XDG_DATA_HOME={tmp_path}")
    # The word count is turned off, because a connection does not need it.
    settings = {"cluster": {"name": unique_name(), "counting": False}, "programs": [IDLE_PROGRAM]}
    hosts = [{"name": "h1", "address": "198.18.0.1"}]
    cluster = write_inventory(tmp_path / "own.toml", settings | {"hosts": hosts})
    with start(cluster, *user, sys.executable, "-c", WITHOUT_ROOT) as program:
        assert (program.communicate()[0], program.returncode) == ("True 1000\n", 0)
