"""Commands behave the same in the fork server as they do in a process of their own."""

import gc
import io
import json
import os
import re
import signal
import socket
import subprocess
import sys
import threading
from contextlib import closing
from functools import partial

import pytest

from provision.connect.unnamed_file import unnamed_file
from tests.wc.support.cluster import REPOSITORY, Cluster, ForkServer, children, eventually
from wc.cli import fork_client
from wc.cli.main import main
from wc.jobs.job_folder import JobFolder
from wc.jobs.manifests.manifest import Manifest
from wc.jobs.spec import JobSpec


@pytest.fixture(scope="module")
def host(tmp_path_factory):
    """A directory that is laid out like a provisioned host. Its Redis server is running."""
    folder = tmp_path_factory.mktemp("host")
    with Cluster(tmp_path_factory.mktemp("redis"), nodes=1) as cluster:
        settings = json.loads(cluster.node("h1").config_path.read_text())
        (folder / "etc").mkdir()
        (folder / "etc/wc.json").write_text(json.dumps(settings | {"jobs": f"{folder}/jobs"}))
        yield folder


@pytest.fixture(scope="module")
def _shared_server(host):
    with closing(ForkServer(host)) as server:
        yield server


@pytest.fixture
def server(_shared_server):
    """The host's fork server process. The fixture waits for earlier tests' commands to exit."""
    _shared_server.start()
    eventually(lambda: not children(_shared_server.process.pid), "earlier commands have exited")
    return _shared_server.process


def start_client(host, *arguments):
    """Start `python -m wc`, which passes its command to the fork server."""
    command = [sys.executable, "-m", "wc", *arguments, "--config", f"{host}/etc/wc.json"]
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    return subprocess.Popen(command, cwd=REPOSITORY, text=True, **pipes)


def start_watching(host, job):
    """Start `watch` and wait for its first line. The job has no driver, so it never finishes."""
    spec = JobSpec(job, "*", "whitespace", "strict", 1, 1, ("h1",), True, 1.0)
    JobFolder(host / "jobs" / job).prepare(spec, Manifest(1, []), activate=True)
    client = start_client(host, "watch", "--job", job)
    assert json.loads(client.stdout.readline())["origin"] == "h1"
    return client


@pytest.mark.cluster
@pytest.mark.parametrize(
    ("arguments", "stdin", "exit_code"),
    [
        pytest.param(["plan", "--input", "{host}/na*.txt"], "", 0, id="success"),
        pytest.param(["plan"], "", 2, id="usage error"),
        pytest.param(["prepare"], '{"spec": {}}', 1, id="reads stdin"),
        pytest.param(["activate", "--job", "naïve"], "", 1, id="non-ASCII argument"),
        pytest.param(["names"], "", 0, id="uses Redis"),
    ],
)
def test_the_fork_server_does_not_change_the_output_or_exit_code_of_a_command(
    host, server, capsys, monkeypatch, arguments, stdin, exit_code
):
    (host / "naïve.txt").write_text("one two")
    arguments = [argument.format(host=host) for argument in arguments]
    monkeypatch.setattr(sys, "stdin", io.StringIO(stdin))
    monkeypatch.setattr(gc, "disable", lambda: None)
    with pytest.raises(SystemExit) as direct:
        sys.exit(main([*arguments, "--config", f"{host}/etc/wc.json"]))
    expected = capsys.readouterr()

    client = start_client(host, *arguments)
    out, err = client.communicate(stdin)

    assert client.returncode == direct.value.code == exit_code
    timestamp = re.compile(r'"listed": [\d.]+')  # when `plan` ran
    assert timestamp.sub("", out) == timestamp.sub("", expected.out)
    assert err.split() == expected.err.split()  # argparse wraps lines to fit the terminal


@pytest.mark.cluster
def test_a_command_stops_when_its_client_is_killed(host, server):
    with start_watching(host, "client-killed") as client:
        assert len(children(server.pid)) == 1
        client.kill()
        eventually(lambda: not children(server.pid), "the command exits")


@pytest.mark.cluster
def test_the_client_reports_that_its_command_was_killed(host, server):
    with start_watching(host, "command-killed") as client:
        (command,) = children(server.pid)
        os.kill(command, signal.SIGKILL)
        _, err = client.communicate()
    assert (client.returncode, err) == (1, "The command was killed.\n")


@pytest.mark.cluster
def test_a_command_keeps_running_after_the_fork_server_stops(host, server):
    with start_watching(host, "server-stopped") as client:
        server.terminate()
        server.wait()
        JobFolder(host / "jobs/server-stopped").write_outcome({"revision": 0})
        assert json.loads(client.stdout.readlines()[-1])["phase"] == "done"
    assert client.returncode == 0


def test_a_process_answers_further_requests_until_it_exits(monkeypatch):
    monkeypatch.setattr(fork_client, "GREETING_SECONDS", 600)
    code = (
        "import socket, sys; from faultline_common import forks;"
        " run = lambda request: print(sys.stdin.read()) or 0;"
        " forks.serve(socket.socket(), [socket.socket(fileno=int(sys.argv[1]))], run, b'1', 9, 600)"
    )
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with theirs:  # the server forks once and exits, so only its child can answer
        command = [sys.executable, "-c", code, str(theirs.fileno())]
        subprocess.run(command, cwd=REPOSITORY, pass_fds=[theirs.fileno()], check=True)

    def answer(text, start):
        reading, writing = os.pipe()
        with open(reading, "rb") as output:
            with open(writing, "wb"), unnamed_file(text) as source:
                start([source.fileno(), writing, writing])
            return output.read(), ours.recv(1)

    again = partial(fork_client.begin, ["--config", "wc.json"], identity=b"1", used=ours)
    with ours:
        assert ours.recv(1) == b"1"
        assert answer(b"one", partial(socket.send_fds, ours, [b"x"])) == (b"one\n", b"\0")
        assert answer(b"two", again) == (b"two\n", b"\0")
        ours.shutdown(socket.SHUT_WR)
        assert ours.recv(1) == b""
        assert again([]) is None


@pytest.fixture
def fake_server(tmp_path):
    """A listening socket that poses as the fork server. Clients must use tmp_path/etc/wc.json."""
    (tmp_path / "jobs").mkdir()
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(fork_client.socket_path(f"{tmp_path}/etc/wc.json"))
        listener.listen()
        yield listener


@pytest.mark.parametrize("greeting", [b"", b"0 /usr"], ids=["exiting", "other environment"])
def test_the_client_does_not_use_a_server_that_sends_the_wrong_greeting(
    tmp_path, fake_server, greeting
):
    def greet():
        with fake_server.accept()[0] as connection:
            connection.send(greeting)

    thread = threading.Thread(target=greet)
    thread.start()
    assert fork_client.run(["plan", "--config", f"{tmp_path}/etc/wc.json"]) is None
    thread.join()


def test_the_client_does_not_wait_for_a_paused_server(tmp_path, fake_server, monkeypatch):
    monkeypatch.setattr(fork_client, "GREETING_SECONDS", 0.001)
    assert fork_client.run(["plan", "--config", f"{tmp_path}/etc/wc.json"]) is None
