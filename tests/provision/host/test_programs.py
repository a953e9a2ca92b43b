"""Provisioning, restarting and diagnosing the user's own programs."""

import os
import re
import socket
import tomllib
import urllib.request
from datetime import datetime, timedelta
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest import mock

import pytest

import faultline
from provision import system_programs
from provision.host.programs import readiness
from provision.inventory.inventory_file import InventoryError
from tests.provision.software.own_wheels import index
from tests.provision.support import provision, run_only, wait_for_programs
from tests.runner.machine import require_root
from tests.support.netns import netns_cluster, poll, ssh_cluster, unique_name, write_inventory

pytestmark = pytest.mark.cluster

#: A minimal HTTP server that appends a line to the file `starts` whenever it starts.
SERVER = """
import os, socket, sys
with open("starts", "a") as file:
    file.write(f"{sys.argv[1]} with peers {os.environ['PEERS']}\\n")
print("serving", sys.argv[1])
server = socket.create_server((sys.argv[2], 7000))
while True:
    with server.accept()[0] as client:
        if client.recv(4096):
            client.sendall(b"HTTP/1.0 200 OK\\r\\n\\r\\n")
"""
NODE = {
    "name": "node",
    "command": "python3 node.py {host} {address}",
    "ready": "http:7000/",
    "environment": {"PEERS": "{peers:7000}"},
}


def starts(cluster, host):
    return (cluster.folder(host) / "programs/node/starts").read_text().splitlines()


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    """Two hosts that run only the program `node`."""
    folder = tmp_path_factory.mktemp("nodes")
    (folder / "node.py").write_text(SERVER)
    with netns_cluster(folder, hosts=2) as cluster:
        run_only(cluster, NODE)
        provision(cluster)
        wait_for_programs(cluster)
        yield cluster


def test_a_host_runs_only_the_custom_program_if_the_word_count_is_disabled(nodes):
    assert list(nodes.programs("h1")) == ["node"]
    assert nodes.json("logs", "--host", "h1", "--process", "node")["lines"][0] == "serving h1"
    assert provision(nodes).changed == 0
    error = nodes.fab("start-job", "--input", __file__, code=2).stderr
    assert "counting = false" in error
    assert "no Redis" in error


def test_a_killed_program_is_restarted(nodes):
    before = starts(nodes, "h2")
    killed = nodes.json("kill", "--host", "h2")["killed"]
    assert [(one["host"], one["target"]) for one in killed] == [("h2", "node")]
    nodes.fab("wait-ready")
    assert starts(nodes, "h2") == [*before, "h2 with peers 198.18.0.1:7000"]


def test_a_paused_program_is_not_ready(nodes):
    nodes.fab("pause", "--process", "node", "--host", "h1", "--for", "1h")
    try:
        assert nodes.json("status", code=1)["hosts"]["h1"]["not_ready"] == {"node": "is paused"}
        nodes.fab("wait-ready", "--timeout", "0", code=1)
    finally:
        nodes.fab("resume")


def test_a_stopped_program_starts_again_when_the_fault_expires(nodes):
    before = len(starts(nodes, "h1"))
    nodes.fab("stop", "--host", "h1", "--for", "0.5")
    nodes.fab("wait-ready")
    assert len(starts(nodes, "h1")) == before + 1


def test_provisioning_restarts_a_program_if_its_file_has_changed(nodes):
    nodes.path.with_name("node.py").write_text(f"{SERVER}# changed\n")
    before = {host: len(starts(nodes, host)) for host in ("h1", "h2")}
    provision(nodes, limit=["h1"])
    assert len(starts(nodes, "h1")) == before["h1"] + 1
    assert len(starts(nodes, "h2")) == before["h2"]


def test_fab_status_reports_a_crash_loop_even_while_the_program_is_running(nodes):
    """The fake log entries are dated tomorrow, so the crash loop cannot end during the test."""
    nodes.fab("restart", "--host", "h1")  # a crash loop requires at least one real exit
    wait_for_programs(nodes)
    log = nodes.folder("h1") / "log/supervisord.log"
    original = log.read_text()
    tomorrow = f"{datetime.now().astimezone() + timedelta(days=1):%F %T},000"
    spawned = f"{tomorrow} INFO spawned: 'node' with pid 1\n"
    exited = f"{tomorrow} WARN exited: node (exit status 7; not expected)\n"
    log.write_text(original + (spawned + exited) * 3 + spawned)
    try:
        (process,) = nodes.json("status", code=1)["hosts"]["h1"]["processes"]
    finally:
        log.write_text(original)
    assert process["state"] == "BACKOFF"
    assert "exit status 7" in process["detail"]
    assert "node running" in nodes.fab("status").stdout


@pytest.mark.needs("openssh-client", "openssh-server")
def test_fab_restart_can_empty_the_program_folder_on_an_ssh_host(tmp_path):
    (tmp_path / "node.py").write_text(SERVER)
    with ssh_cluster(tmp_path, hosts=1) as cluster:
        run_only(cluster, NODE)
        provision(cluster)
        (data := cluster.folder("h1") / "programs/node/data").touch()
        cluster.fab("restart", "--empty")
        assert not data.exists()
        assert len(starts(cluster, "h1")) == 1

        # There is no Redis, so `fab status` checks the network through the program's port.
        wait_for_programs(cluster)
        assert cluster.json("status")["reachability"] == {"h1": {"h1": True}}
    assert not cluster.folder("h1").exists()


#: Two programs that depend on other hosts. The init command of `redis` on h2 fails until h1
#: responds, and `sentinel` on h1 is not ready until h2 responds. The readiness check of `sentinel`
#: prints its environment, user, host and folder.
DEPENDENT_PROGRAMS = """
[[programs]]
name = "redis"
init.h1 = "sh -c 'echo init >> inits'"
init.others = "sh -c 'echo init >> inits; bash ask.sh {h1}'"
command = "python3 node.py {host} {address}"
environment = { PEERS = "none" }
ready.h1 = "http:7000/"
ready.others = "run:bash ask.sh {address}"

[[programs]]
name = "sentinel"
hosts = ["h1"]
command = "sh -c 'echo started >> {host}.conf; exec sleep 9999'"
environment = { WORD = "no" }
ready = "run:sh -c 'echo $WORD $(id -un) $(hostname) $PWD; test ! -e hold && bash ask.sh {h2}'"
"""


def test_programs_can_depend_on_programs_on_other_hosts(tmp_path):
    files = {"node.py": SERVER, "ask.sh": ": </dev/tcp/$1/7000\n", "h1.conf": "shipped\n"}
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    with netns_cluster(tmp_path, hosts=2) as cluster:
        run_only(cluster, *tomllib.loads(DEPENDENT_PROGRAMS)["programs"])
        provision(cluster)
        sentinel = cluster.folder("h1") / "programs/sentinel"
        assert (cluster.folder("h2") / "programs/redis/inits").read_text() == "init\n"

        # A custom program named `redis` is not mistaken for the word count's Redis server.
        assert "counting = false" in cluster.fab("wipe-redis", "--yes", code=2).stderr

        # Restarting a killed program neither reruns its init command nor restores its files.
        for name in ("redis", "sentinel"):
            cluster.fab("kill", "--process", name, "--host", "h1")
        poll(lambda: (sentinel / "h1.conf").read_text() == "shipped\nstarted\nstarted\n")
        cluster.fab("wait-ready")
        assert (cluster.folder("h1") / "programs/redis/inits").read_text() == "init\n"

        # A failing readiness check is reported with its output.
        (sentinel / "hold").touch()
        reason = cluster.json("status", code=1)["hosts"]["h1"]["not_ready"]["sentinel"]
        assert f"exit code 1: no {cluster.inventory.worker_user} h1 {sentinel}" in reason

        cluster.fab("restart", "--empty", "--host", "h1")
        poll(lambda: (sentinel / "h1.conf").read_text() == "shipped\nstarted\n")


@pytest.fixture(scope="module")
def scratch(tmp_path_factory):
    """A one-host cluster. Each test provisions it with its own version of the program `node`."""
    folder = tmp_path_factory.mktemp("scratch")
    (folder / "node.py").write_text(SERVER)
    with netns_cluster(folder, hosts=1) as cluster:
        yield cluster


def test_shell_syntax_in_a_command_is_refused(scratch):
    run_only(scratch, NODE | {"command": "python3 node.py > log"})
    with pytest.raises(InventoryError, match=r"sh -c '\.\.\.'"):
        provision(scratch)


def test_the_suggested_pip_setting_installs_a_missing_package(scratch, tmp_path, monkeypatch):
    monkeypatch.setattr(readiness, "GRACE_SECONDS_ALONE", 0)
    index(tmp_path, monkeypatch, {"colours": []})
    scratch.path.with_name("colourful.py").write_text(f"import colours\n{SERVER}")
    program = NODE | {"command": "python3 colourful.py {host} {address}"}
    environments = scratch.folder("h1").parent / "env"

    run_only(scratch, program)
    output = provision(scratch, failing=["h1"]).output
    assert "keeps exiting" in output
    assert "ModuleNotFoundError: No module named 'colours'" in output
    assert "the system's packages" in output
    assert 'Set pip = ["colours"]' in output

    # A different failure does not repeat the advice, although the log still has the old error.
    run_only(scratch, NODE | {"command": "false"})
    assert "keeps exiting: (no output)" in provision(scratch, failing=["h1"]).output

    run_only(scratch, program | {"pip": ["colors"]})
    assert 'node: pip = ["colors"]: ' in provision(scratch, failing=["h1"]).output

    run_only(scratch, program | {"pip": ["colours"]})
    assert provision(scratch, check=True).changed
    assert not list(environments.glob("pip-*"))
    provision(scratch)
    assert provision(scratch).changed == 0

    # The package's environment is removed once no program needs it.
    run_only(scratch, NODE)
    provision(scratch)
    assert not list(environments.glob("pip-*"))


def test_a_misspelt_command_is_reported(scratch):
    run_only(scratch, NODE | {"command": "pyton3 node.py"})
    output = provision(scratch, failing=["h1"]).output
    assert "Could not bring up node: pyton3: no such program on this host" in output
    assert f"PATH is {system_programs.PATH}." in output


@pytest.fixture
def version_manager(monkeypatch):
    """A directory at the start of the user's PATH, with its own `sleep` and a `quokka`."""
    with TemporaryDirectory(dir="/var/tmp") as name:
        Path(name).chmod(0o755)
        folder = Path(name, "bin")
        folder.mkdir()
        for runtime in ("sleep", "quokka"):
            (folder / runtime).write_text("#!/bin/sh\nexec /bin/sleep 9999\n")
            (folder / runtime).chmod(0o755)
        monkeypatch.setenv("PATH", f"{folder}:{os.environ['PATH']}")
        yield folder


def test_the_suggested_path_selects_the_runtime_of_a_version_manager(scratch, version_manager):
    program = {"name": "node", "command": "quokka serve"}
    run_only(scratch, program)
    (note,) = provision(scratch, failing=["h1"]).notes
    assert f"cannot find quokka, but your shell would run {version_manager}/quokka" in note

    setting = tomllib.loads(re.search(r"environment = {.*}", note)[0])
    run_only(scratch, program | setting)
    assert provision(scratch).notes == []


def test_provisioning_says_if_a_script_runs_the_systems_runtime_instead(scratch, version_manager):
    program = {"name": "node", "command": "sh -c 'sleep 9999'"}
    run_only(scratch, program)
    (note,) = provision(scratch).notes
    assert f"/bin/sleep, but your shell would run {version_manager}/sleep" in note

    # Choosing the directory is not enough if it is private, as a home directory may be.
    version_manager.chmod(0o700)
    run_only(scratch, program | {"environment": {"PATH": f"{version_manager}:/usr/bin:/bin"}})
    (note,) = provision(scratch).notes
    assert f"{scratch.inventory.worker_user}, which cannot execute that file" in note

    # A command from a virtual environment, such as gunicorn, is better installed with `pip`.
    version_manager.with_name("pyvenv.cfg").touch()
    (note,) = provision(scratch).notes
    assert "pip = [...]" in note


LISTENER = """
import socket, sys
server = socket.create_server((sys.argv[1], int(sys.argv[2])))
while True:
    server.accept()[0].close()
"""


@pytest.fixture
def port():
    """A port that the kernel gives to no other test, but on which our servers can listen."""
    with socket.socket() as reserved:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("", 0))
        yield reserved.getsockname()[1]


def test_one_server_cannot_pass_the_checks_of_several_plain_process_hosts(tmp_path, port):
    """The program on h2 keeps running without its port, as Tomcat does if the port is taken."""
    require_root()
    (tmp_path / "web.py").write_text(LISTENER)
    program = {"name": "web", "ready": f"tcp:{port}"}
    commands = {"h1": f"python3 web.py 0.0.0.0 {port}", "h2": "sleep 9999"}
    settings = {"name": unique_name(), "connection": "loopback", "hosts": 2}
    cluster = write_inventory(tmp_path / "plain.toml", {"cluster": settings})
    try:
        run_only(cluster, program | {"command": commands})
        output = provision(cluster, failing=["h1", "h2"]).output
        assert "listen on {address} only" in output

        run_only(cluster, program | {"command": f"python3 web.py {{address}} {port}"})
        provision(cluster)
    finally:
        cluster.fab("destroy", "--yes")


#: Nothing listens on this port.
PROXY = "http://127.0.0.1:9"


def status_of_h2():
    opener = urllib.request.build_opener()  # it reads the proxy settings now
    return opener.open("http://h2:7000/", timeout=30).status


def test_requests_between_hosts_do_not_go_to_the_users_proxy(nodes):
    fetch = "from urllib.request import urlopen; print(urlopen('http://h2:7000/').status)"
    cluster = faultline.Cluster(nodes.path)

    with mock.patch.dict(os.environ, http_proxy=PROXY, no_proxy="example.com"):
        assert nodes.fab("exec", "--host", "h1", f'python3 -c "{fetch}"').stdout == "200\n"
        with cluster.inside("h1"):
            assert status_of_h2() == 200
