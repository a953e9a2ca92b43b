"""The connection to a host's agent: how long it lives, and what happens when either end fails."""

import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from itertools import islice
from pathlib import Path

import psutil
import pytest

from provision.agent.server import WINDOW_ITEMS
from provision.connect import agent
from provision.connect.agent import AgentError
from provision.connect.agent_pool import AgentPool
from provision.connect.contract import CommandTimedOut, ConnectionFailed
from provision.connect.local_connectors import LoopbackConnector
from provision.inventory.schema import Host
from tests.provision.connect.sample_requests import (
    CHECKOUT,
    Blocks,
    DetachedShell,
    Identify,
    ImportMissing,
    Lie,
    Outdate,
    Shell,
    install_agent,
)
from tests.support.netns import poll

#: A command that logs its PID, and then never ends.
HANG = "echo $$ >>started; exec sleep 600"
CONTROLLER = """
import os, sys, time
from provision.connect import agent
from provision.connect.agent_pool import AgentPool
from provision.connect.local_connectors import LoopbackConnector
from provision.inventory.schema import Host
from tests.provision.connect.sample_requests import Identify, Shell

def call(request):
    return agent.call(LoopbackConnector(Host("h1", "127.0.0.1")), sys.argv[1], request)

with AgentPool().activate():
    first = call(Identify()).agent
    if os.fork() == 0:
        print(first, call(Identify()).agent, flush=True)
        sys.stdin.read()
    else:
        call(Shell(command=sys.argv[2]))
"""


class SampleHost:
    def __init__(self, folder, connect):
        self.folder = install_agent(folder)
        self.connect = connect
        self.connector = connect()
        self.pool = AgentPool()

    def call(self, request, **options):
        return agent.call(self.connector, self.folder, request, pool=self.pool, **options)

    def next_command(self):
        """Replace the connector, as the next command of a `Cluster` does."""
        self.connector.close()
        self.connector = self.connect()

    def started(self):
        """Wait for HANG to start, and return the PID of each time that it has."""
        log = Path(self.folder, "started")
        poll(lambda: log.exists() and log.read_text().endswith("\n"))
        return [int(line) for line in log.read_text().splitlines()]


def has_exited(pid):
    with suppress(psutil.NoSuchProcess):
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    return True


@pytest.fixture
def local_host(tmp_path):
    host = SampleHost(tmp_path, lambda: LoopbackConnector(Host("h1", "127.0.0.1")))
    with closing(host.pool):
        yield host


@pytest.fixture
def ssh_host(tmp_path, over_ssh):
    host = SampleHost(tmp_path, lambda: over_ssh.connector("h1"))
    with closing(host.pool):
        yield host
        host.connector.close()


SSH_MARKS = [
    pytest.mark.cluster,
    pytest.mark.xdist_group("ssh"),
    pytest.mark.needs("openssh-client", "openssh-server"),
]


@pytest.fixture(params=["local_host", pytest.param("ssh_host", marks=SSH_MARKS)])
def host(request):
    return request.getfixturevalue(request.param)


def test_one_agent_serves_every_command_and_opens_no_port(host):
    first = host.call(Identify())
    host.next_command()
    assert host.call(Identify()) == first
    assert psutil.Process(first.agent).net_connections("inet") == []

    host.pool.close()
    poll(lambda: has_exited(first.agent) and has_exited(first.handler))


def test_a_request_does_not_wait_for_another(local_host):
    os.mkfifo(f"{local_host.folder}/pipe")
    with ThreadPoolExecutor() as threads:
        reading = threads.submit(local_host.call, Shell(command="cat pipe"))
        local_host.call(Shell(command="echo together >pipe"))
        assert reading.result() == "together\n"


def test_an_outdated_agent_is_replaced_but_finishes_its_requests(local_host):
    first = local_host.call(Identify())
    pipe = Path(local_host.folder, "pipe")
    os.mkfifo(pipe)
    with ThreadPoolExecutor() as threads:
        reading = threads.submit(local_host.call, Shell(command="cat pipe"))
        with pipe.open("w") as writer:  # opens once the command has started
            local_host.call(Outdate())
            assert local_host.call(Identify()).agent != first.agent
            writer.write("finished")
        assert reading.result() == "finished"

    local_host.pool.close()
    assert has_exited(first.agent)


def test_progress_and_names_that_are_not_utf8_arrive_unchanged(local_host):
    name = os.fsdecode(b"caf\xe9")
    progress = []
    assert local_host.call(Shell(command=f"printf {name}"), on_progress=progress.append) == name
    assert [(report.done, report.total) for report in progress] == [(1, 2)]


def test_a_reply_of_the_wrong_type_is_an_error(local_host):
    with pytest.raises(AgentError, match="reply is not valid: Expected `int`"):
        local_host.call(Lie())


def test_a_host_without_an_environment_is_told_to_provision(host):
    os.unlink(f"{host.folder}/env/bin/python")
    with pytest.raises(AgentError, match="not provisioned"):
        host.call(Identify())


def test_a_host_with_a_damaged_environment_is_told_to_provision(local_host):
    with pytest.raises(AgentError, match=r"damaged: .*deleted_library.* Run `fab provision`"):
        local_host.call(ImportMissing())

    local_host.pool.close()
    Path(local_host.folder, "env/bin/python").write_text("echo No module named x >&2; exit 1")
    with pytest.raises(AgentError, match=r"not start\. No module named x\. Run `fab provision`"):
        local_host.call(Identify())


def test_a_stream_waits_for_its_reader_without_holding_up_other_requests(host):
    handler = host.call(Identify()).handler
    sent = Path(host.folder, "sent")
    with closing(agent.follow(host.connector, host.folder, Blocks(), pool=host.pool)) as blocks:
        assert [block[-1] for block in islice(blocks, 40)] == list(range(40))
        poll(lambda: sent.stat().st_size >= 40 + WINDOW_ITEMS)
        assert host.call(Identify()).handler != handler
        assert sent.stat().st_size <= 40 + 2 * WINDOW_ITEMS
    poll(lambda: has_exited(handler))


def test_a_request_that_times_out_is_killed_and_the_agent_stays(local_host):
    first = local_host.call(Identify())
    with pytest.raises(CommandTimedOut, match="`Shell` timed out"):
        local_host.call(Shell(command=HANG, seconds=0.1))
    poll(lambda: has_exited(first.handler))
    assert local_host.call(Identify()).agent == first.agent


def test_closing_the_connector_kills_its_requests(host):
    with ThreadPoolExecutor() as threads:
        hanging = threads.submit(host.call, Shell(command=HANG))
        (command,) = host.started()
        host.connector.close()
        with pytest.raises(ConnectionFailed, match="interrupted"):
            hanging.result()
    poll(lambda: has_exited(command))


def test_a_request_that_may_have_run_is_not_repeated_and_the_next_one_reconnects(host):
    first = host.call(Identify())
    with ThreadPoolExecutor() as threads:
        hanging = threads.submit(host.call, Shell(command=HANG))
        (command,) = host.started()
        os.kill(first.agent, signal.SIGKILL)
        with pytest.raises(ConnectionFailed, match="may or may not have taken effect"):
            hanging.result()

    assert host.call(Identify()).agent != first.agent
    assert host.started() == [command]
    poll(lambda: has_exited(command))


def test_a_request_that_must_finish_outlives_the_connection(local_host):
    pipe = Path(local_host.folder, "pipe")
    os.mkfifo(pipe)
    with ThreadPoolExecutor() as threads:
        threads.submit(local_host.call, DetachedShell(command="cat pipe && touch finished"))
        with pipe.open("w"):  # opens once the command has started
            local_host.pool.close()
    poll(pipe.with_name("finished").exists)


def test_the_next_command_replaces_an_agent_that_died_while_it_was_idle(host):
    first = host.call(Identify())
    os.kill(first.agent, signal.SIGKILL)
    host.next_command()
    assert host.call(Identify()).agent != first.agent


def test_an_agent_that_does_not_confirm_a_cancellation_is_replaced(local_host, monkeypatch):
    monkeypatch.setattr(agent, "CANCEL_SECONDS", 0)
    monkeypatch.setattr("provision.connect.agent_connection.EXIT_SECONDS", 0)
    first = local_host.call(Identify())
    os.kill(first.agent, signal.SIGSTOP)
    with pytest.raises(CommandTimedOut):
        local_host.call(Shell(command=":", seconds=0.01))
    assert local_host.call(Identify()).agent != first.agent


def test_an_agent_ends_with_a_killed_controller_even_if_that_has_forked(local_host):
    command = [sys.executable, "-c", CONTROLLER, local_host.folder, HANG]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, cwd=CHECKOUT, stdin=pipe, stdout=pipe) as controller:
        parent_agent, child_agent = map(int, controller.stdout.readline().split())
        assert child_agent != parent_agent
        (hanging,) = local_host.started()

        controller.kill()
        poll(lambda: has_exited(parent_agent) and has_exited(hanging))
        assert not has_exited(child_agent)
    poll(lambda: has_exited(child_agent))
