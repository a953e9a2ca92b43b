"""If `fab start-job` is interrupted at any point, running it again completes the job."""

import json
import os
import signal
import subprocess

import pytest

from faultline.cluster.wc_client.job_hosts import JobHosts
from tests.end_to_end.support import (
    JOB_SECONDS,
    count_of,
    ended,
    in_background,
    job_files,
    running_commands,
    shares_cluster,
    shares_one_host,
    start,
    until,
    write_texts,
)
from wc.requests.job_requests import ActivateJob, PrepareJob

pytestmark = pytest.mark.cluster

COUNTS = {"the": 3, "cat": 1, "dog": 1, "end": 1}


class ControllerDied(BaseException):
    """An exception that simulates SIGKILL by bypassing the command's error handling."""


@pytest.fixture
def files(folder):
    """A glob of three files, so that each host gets one."""
    return write_texts(folder, a="the cat", b="the dog", c="the end")


@shares_cluster
@pytest.mark.parametrize(
    ("dies_before", "started_hosts"),
    [
        (lambda request: isinstance(request, PrepareJob) and request.activate, 0),
        (lambda request: isinstance(request, ActivateJob), 1),
    ],
    ids=["before any host has started", "after the first host has started"],
)
def test_a_half_submitted_job_completes_if_fab_start_job_is_run_again(
    cluster, files, monkeypatch, dies_before, started_hosts
):
    name, ask = f"started-on-{started_hosts}", JobHosts.call

    def ask_or_die(self, host, request, **options):
        if dies_before(request):
            raise ControllerDied
        return ask(self, host, request, **options)

    command = ("start-job", "--input", files, "--name", name)
    with monkeypatch.context() as patch:
        patch.setattr(JobHosts, "call", ask_or_die)
        with pytest.raises(ControllerDied):
            cluster.call(*command)
    assert len(job_files(cluster, name, "spec.json")) == started_hosts
    assert len(job_files(cluster, name, "spec.pending")) == 2

    answer = cluster.call(*command)
    assert answer["complete"]
    assert count_of(answer) == COUNTS


@shares_one_host
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL], ids=lambda one: one.name)
def test_a_job_keeps_running_if_fab_start_job_is_killed(one_host, files, number):
    name = number.name
    idle = set(running_commands(one_host, "h1"))  # these belong to our own agents
    with one_host.hold("h1", "before-commit"):
        process = start(one_host, "--input", files, "--name", name)
        assert f"job {name}: started\n" in process.stdout  # blocks until the line is printed
        until(lambda: set(running_commands(one_host, "h1")) - idle)
        os.killpg(process.pid, number)
        out, err = ended(process, 130 if number == signal.SIGINT else -number)
        until(lambda: set(running_commands(one_host, "h1")) <= idle)
    assert "Traceback" not in err
    if number == signal.SIGINT:
        assert f"{name} is still running" in out
        assert f"fab start-job --name {name}" in out

    answer = one_host.call("start-job", "--input", files, "--name", name)
    assert answer["complete"]
    assert count_of(answer) == COUNTS


@shares_cluster
def test_a_job_is_counted_once_if_two_commands_start_it_concurrently(cluster, files):
    """The slower command may be refused, but it attaches to the job when it is run again."""
    command = ("start-job", "--input", files, "--name", "twice")
    for result in [in_background(cluster, *command, code=(0, 2)) for _ in range(2)]:
        if "error" in (answer := result()):
            assert "already started" in answer["error"]["message"]
            answer = cluster.call(*command)
        assert (answer["job"], count_of(answer)) == ("twice", COUNTS)


@shares_one_host
def test_fab_status_in_watch_mode_prints_json_lines_until_interrupted(one_host):
    command = one_host.command("status", "--watch", "--every", "0.1", "--json")
    with subprocess.Popen(
        command, cwd=one_host.checkout, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as process:
        try:
            for _ in range(2):
                assert json.loads(process.stdout.readline())["cluster"] == one_host.name
            process.send_signal(signal.SIGINT)
            _, err = process.communicate(timeout=JOB_SECONDS)
        finally:
            process.kill()
    assert process.returncode == 0
    assert "Traceback" not in err
