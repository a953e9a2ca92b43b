"""The agent passes requests to the word count's server, or starts one if that does not respond."""

import getpass
import json
import os
import shutil
import signal
import subprocess
import sys
import sysconfig
import venv
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial

import psutil
import pytest

from provision.connect import agent
from provision.connect.agent import AgentError
from provision.connect.agent_pool import AgentPool
from provision.connect.local_connectors import LoopbackConnector
from provision.inventory.schema import Host
from tests.wc.support.cluster import REPOSITORY, Cluster, children, eventually, has_exited
from wc.jobs.job_folder import JobFolder
from wc.jobs.manifests.manifest import Manifest
from wc.jobs.spec import JobSpec
from wc.jobs.tasks import Tasks
from wc.protocol import server_address
from wc.requests.input_requests import DigestFiles, PlanFiles
from wc.requests.job_requests import ActivateJob, ListJobNames, ListJobs, WatchJob
from wc.requests.map_reduce_requests import CheckApp

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def host(tmp_path_factory):
    """A directory that is laid out like a provisioned host. Its Redis server is running."""
    folder = tmp_path_factory.mktemp("host")
    venv.create(folder / "env", symlinks=True)
    (site_packages,) = folder.glob("env/lib/*/site-packages")
    (site_packages / "ours.pth").write_text(
        f"import site; site.addsitedir({sysconfig.get_path('purelib')!r})\n"
    )
    for name in ("etc", "jobs", "commands", "env/lib/python3/site-packages/provision/agent"):
        (folder / name).mkdir(parents=True)

    with Cluster(tmp_path_factory.mktemp("redis"), nodes=1) as cluster:
        settings = json.loads(cluster.node("h1").config_path.read_text())
        (folder / "etc/wc.json").write_text(json.dumps(settings | {"jobs": f"{folder}/jobs"}))
        yield folder


@pytest.fixture(scope="module")
def _shared_server(host):
    command = [host / "env/bin/python", "-m", "wc.cli.server", "--config", host / "etc/wc.json"]
    with subprocess.Popen(command, cwd=REPOSITORY, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline().endswith(b": ready\n")
        yield process
        process.kill()


@pytest.fixture
def server(_shared_server):
    """The host's server process. The fixture waits for the children of earlier tests to exit."""
    eventually(lambda: not children(_shared_server.pid), "earlier children have exited")
    return _shared_server


@pytest.fixture
def pool():
    with closing(AgentPool()) as pool:
        yield pool


@pytest.fixture
def through_agent(host, pool):
    """A function that sends a request with `agent.call` or `agent.follow`."""
    connector = LoopbackConnector(Host("h1", "127.0.0.1"))
    destination = server_address.destination(str(host), getpass.getuser())
    return lambda send, request: send(
        connector, str(host), request, destination=destination, pool=pool
    )


@pytest.fixture
def call(through_agent):
    return partial(through_agent, agent.call)


@pytest.fixture
def watching(host, server, through_agent, request):
    """The progress of a job that has no driver, so that it never finishes."""
    job = f"job{abs(hash(request.node.name))}"
    spec = JobSpec(job, "*", "whitespace", "strict", 1, 1, ("h1",), True, 1.0)
    JobFolder(host / "jobs" / job).prepare(spec, Manifest(1, []), activate=True)
    with closing(through_agent(agent.follow, WatchJob(job=job))) as updates:
        next(updates)
        yield updates
    shutil.rmtree(host / "jobs" / job)


def check_app(host, source):
    app = f"{source}\ndef map(name, line): yield line, 1\ndef reduce(key, values): yield 1\n"
    return CheckApp(tasks=Tasks("map", "app.py", app, {}, "", 1, f"{host}/app", f"{host}/out"))


def test_the_agent_of_the_bootstrap_uses_the_server_too(server, through_agent):
    through_agent(partial(agent.call, python=sys._base_executable), ListJobNames())
    assert children(server.pid)


def test_one_child_answers_many_requests_and_keeps_no_connection_to_redis(server, call):
    call(ListJobs())
    (child,) = children(server.pid)
    call(ListJobNames())
    assert children(server.pid) == [child]
    assert not psutil.Process(child).net_connections("tcp")


def test_a_file_name_need_not_be_valid_utf8(host, server, call):
    path = host / os.fsdecode(b"caf\xe9.txt")
    path.write_text("one two")
    assert call(PlanFiles(input=str(path))).files[0][0] == str(path)


def test_a_rejected_request_has_the_same_message_as_on_the_command_line(host, server, call):
    command = [sys.executable, "-m", "wc", "activate", "--job=naïve"]
    command.append(f"--config={host}/etc/wc.json")
    by_hand = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, check=False)
    with pytest.raises(AgentError) as error:
        call(ActivateJob(job="naïve"))
    assert (by_hand.returncode, by_hand.stderr) == (1, f"{error.value.reason}\n")


def test_a_child_sees_a_changed_configuration(host, server, call):
    config = host / "etc/wc.json"
    original = config.read_text()
    assert call(PlanFiles(input="/none", none_ok=True)).host == "h1"
    config.write_text(json.dumps(json.loads(original) | {"host": "renamed"}))
    try:
        assert call(PlanFiles(input="/none", none_ok=True)).host == "renamed"
    finally:
        config.write_text(original)


def test_an_app_cannot_affect_later_requests(host, server, call):
    call(check_app(host, "import wc.host.config; wc.host.config.load = None"))
    assert call(ListJobNames()).deleted == []


def test_a_child_exits_after_a_request_that_needed_much_memory(server, call):
    call(ListJobNames())
    (child,) = children(server.pid)
    call(DigestFiles(paths=["/dev/zero"], limit=150 << 20))
    eventually(lambda: child not in children(server.pid), "the child exits")


def test_a_paused_server_is_replaced_with_one_that_has_a_fixed_hash_seed(host, server, call):
    server.send_signal(signal.SIGSTOP)
    try:
        call(check_app(host, "import sys; assert not sys.flags.hash_randomization"))
    finally:
        server.send_signal(signal.SIGCONT)


def test_a_request_and_its_subprocesses_end_with_their_connection(host, server, call, pool):
    started = host / "started"
    app = f"import subprocess; subprocess.run('touch {started}; exec sleep 600', shell=True)"
    with ThreadPoolExecutor(1) as threads:
        threads.submit(call, check_app(host, app))
        eventually(started.exists, "the app starts its subprocess")
        child, subprocess_of_app = psutil.Process(server.pid).children(recursive=True)[:2]
        pool.close()
    for process in (child, subprocess_of_app):
        eventually(partial(has_exited, process.pid), "the process exits")


def test_a_request_fails_if_its_process_is_killed(server, watching):
    (child,) = children(server.pid)
    os.kill(child, signal.SIGKILL)
    with pytest.raises(AgentError, match="The command was killed"):
        list(watching)


def test_requests_do_not_depend_on_a_running_server(server, watching, call):
    """This test comes last, because it stops the shared server."""
    (child,) = children(server.pid)
    server.terminate()
    server.wait()
    assert call(ListJobNames()).deleted == []
    assert not has_exited(child)
