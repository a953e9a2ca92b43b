"""Waiting for a worker that starts slowly. The processes are real, and the clock is simulated."""

import signal
from types import SimpleNamespace

import pytest

from cgroups import processes
from provision.agent.programs import supervisord
from provision.agent.programs.ready import AwaitReady
from provision.inventory.schema import Host
from provision.step_reporter import Reporter
from provision.updates import rollout
from tests.provision.agent.supervised import supervising
from tests.support.netns import poll

READY_SECONDS = 60
ROUND_SECONDS = 25
#: The worker uses CPU time while the file `busy` exists, and finishes starting once `go` does.
WORKER = """
[program:workers]
command = sh -c 'until [ -e go ]; do [ -e busy ] || sleep 0.1; done
    touch jobs/.workers/worker-0; exec sleep 999'
process_name = worker-0
directory = {folder}
startsecs = 0
autorestart = true
stopsignal = KILL
"""


class SlowHost:
    """A host with one worker. Each request for its state takes ROUND_SECONDS."""

    def __init__(self, folder):
        self.folder = folder
        self.now = 0.0
        self.before_reply = lambda: None

    def monotonic(self):
        return self.now

    def each(self, work, hosts):
        try:
            return {host.name: work(host) for host in hosts}
        except rollout.ConnectorError as error:
            return {"h1": error}

    def call(self, _host, request):
        self.now += ROUND_SECONDS
        self.before_reply()
        return AwaitReady(checks=request.checks).run(str(self.folder))

    def worker(self):
        return supervisord.main_process(str(self.folder), "worker-0")

    def let_worker_run(self):
        pid = self.worker().pid
        goal_ns = processes.cpu_ns(pid) + 110_000_000
        (self.folder / "busy").touch()
        poll(lambda: processes.cpu_ns(pid) >= goal_ns)
        (self.folder / "busy").unlink()

    def let_worker_finish(self):
        (self.folder / "go").touch()
        poll(lambda: not AwaitReady(checks={"worker-0": "worker"}).run(str(self.folder)))

    def await_workers(self):
        """Wait as `fab provision` does, and return the error, or "" if there is none."""
        reporter = Reporter(["h1"], None)
        reporter.counts["h1"].changed = 1
        settings = SimpleNamespace(counting=True, ready_seconds=READY_SECONDS)
        plan = SimpleNamespace(
            cluster=self,
            inventory=SimpleNamespace(cluster=settings, programs_of=lambda _host: []),
            reporter=reporter,
            facts={"h1": SimpleNamespace(faults=[])},
            restarted={"h1": {"workers"}},
        )
        rollout.await_workers(plan, [Host(name="h1", address="198.18.0.1")])
        return reporter.counts["h1"].error


@pytest.fixture
def host(tmp_path, monkeypatch):
    host = SlowHost(tmp_path)
    (tmp_path / "jobs/.workers").mkdir(parents=True)
    monkeypatch.setattr(rollout, "time", host)
    monkeypatch.setattr(rollout.layout, "program_names", lambda *_: ["workers:worker-0"])
    with supervising(tmp_path, WORKER.format(folder=tmp_path)):
        poll(lambda: host.worker().is_alive)
        yield host


def test_a_worker_that_is_making_progress_may_take_longer_than_ready_seconds(host):
    def start_slowly():
        if host.now < 3 * READY_SECONDS:
            host.let_worker_run()
        else:
            host.let_worker_finish()

    host.before_reply = start_slowly
    assert host.await_workers() == ""


def test_a_paused_worker_is_not_making_progress(host):
    host.worker().send(signal.SIGSTOP)
    poll(lambda: host.worker().state == "T")
    error = host.await_workers()
    assert "after 75 s, and are making no progress" in error
    assert "paused" in error
