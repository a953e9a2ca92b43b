"""The README's six commands, typed bare; and manual repair, on which they rest."""

from __future__ import annotations

import os
import pty
import re
import subprocess
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
import redis

import faultline
from cgroups.detect import hierarchy
from faultline.jobs.state.job_state import JobState, ask, job_state, latest
from faultline.wc_client.hosts import JobHosts
from tests.end_to_end.conftest import Corpus
from tests.end_to_end.support import inside, stopped, workers
from tests.netns import CHECKOUT, TestCluster, netns_cluster, poll
from wc.backends.redis import replica
from wc.core import config

pytestmark = pytest.mark.cluster
#: So many commits may be under way, one of each worker, and seem to be missing.
UNDER_WAY = 6


def on_terminal(cluster: TestCluster, *words: str) -> str:
    """Return what a command writes to a terminal of 80 by 24, without its colours."""
    ours, theirs = pty.openpty()
    size, written = {"COLUMNS": "80", "LINES": "24", "TERM": "xterm"}, b""
    command = cluster.command(*words)
    with subprocess.Popen(command, cwd=CHECKOUT, stdout=theirs, env=os.environ | size):
        os.close(theirs)
        with suppress(OSError):  # the terminal has been closed
            while more := os.read(ours, 4096):
                written += more
    os.close(ours)
    return re.sub(r"\x1b\[[\d;?]*[a-zA-Z]|\r", "", written.decode())


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TestCluster]:
    """A cluster whose hosts would adopt each other's splits soon."""
    with netns_cluster(tmp_path_factory.mktemp("six"), job={"adopt_after": 3}) as cluster:
        shown = on_terminal(cluster, "provision")
        assert re.search(r"^supervisord( +changed 1){3}", shown, re.MULTILINE), shown
        assert re.search(r"failed=0\n.*`fab start-job`.*\n\Z", shown), shown
        poll(lambda: all(map(cluster.all_run, ("h1", "h2", "h3"))))
        # Other tests would make stragglers of all workers.
        for name in ("cpu.shares", "cpu.weight"):
            if (weight := hierarchy().base(cluster.name) / name).exists():
                weight.write_text("10000")
        yield cluster


def job(lab: TestCluster) -> JobState:
    """Return the latest job's state, sooner than a command would: the sample does not wait."""
    with JobHosts(lab.inventory) as hosts:
        answers = ask(hosts, "")
    state = job_state(latest(answers.values()), answers)
    assert state, answers
    return state


def watch_nobody_repair(lab: TestCluster, seconds: float, missing: dict[str, int]) -> None:
    """Expect each replica to miss at least so many splits, for all of that time."""
    until = time.monotonic() + seconds

    def is_over() -> bool:
        now = job(lab)
        assert all(now.missing[host] >= splits - UNDER_WAY for host, splits in missing.items()), now
        return time.monotonic() >= until

    poll(is_over)


def repair(lab: TestCluster) -> dict[str, Any]:
    """Its exit code is 1 if a busy machine keeps a replica from the next commits."""
    return faultline.Cluster(lab.path).run("read-repair", codes=(0, 1))


def repair_to_the_end(lab: TestCluster) -> None:
    poll(lambda: repair(lab)["converged"] and job(lab).ended)
    assert lab.json("verify")["verdict"] == "valid"


def test_the_six_commands(lab: TestCluster) -> None:
    assert "sample text" in lab.fab("start-job").stdout
    assert lab.json("start-job", "--no-wait") == {"job": "sample-1", "attached": True}
    lab.fab("slow-worker", "--cpu", "50")

    def is_slowest() -> bool:
        slowed, *others = lab.json("status")["workers"]
        speeds = [worker["speed"] for worker in others if worker["speed"]]
        return bool(slowed["faults"] and slowed["speed"]) and slowed["speed"] < min(speeds or [0])

    poll(is_slowest)
    for cut_seconds, healed_seconds in ((10, 15), (0, 0)):
        lab.fab("partition")
        watch_nobody_repair(lab, cut_seconds, {})
        poll(lambda: all(job(lab).missing.values()))
        healed = lab.json("heal")
        assert healed["needs_repair"]
        watch_nobody_repair(lab, healed_seconds, healed["missing"])
        repaired = repair(lab)
        assert repaired["copied"] > 0
        before, after = (repaired[moment]["sample-1"] for moment in ("before", "after"))
        assert before["h1"]["digest"] != before["h3"]["digest"]
        assert after["h3"]["count"] > before["h3"]["count"] > 0
    lab.fab("end-stream")
    repair_to_the_end(lab)
    assert '"read-repair"' in (lab.inventory.runs.folder / "latest/events.jsonl").read_text()
    summary = lab.json("start-job", "--name", "sample-1")
    assert sum(worker["splits"] for worker in summary["workers"]) >= summary["splits"]
    assert {row["process"] for row in summary["repairs"]} == {"read-repair"}
    assert summary["workers"][0]["faults"] == ["limited to 50% of one core"]
    # If a replica loses the finished sample; expect start-job to start a new one all the same
    lab.fab("wipe-redis", "--host", "h1", "--yes")
    assert lab.json("start-job", "--no-wait")["job"] == "sample-2"
    for name in ("sample-1", "sample-2"):
        lab.fab("cancel-job", "--job", name)


def test_who_waits_for_manual_repair_names_it(lab: TestCluster, bible: Corpus) -> None:
    # Given the inventory's input, which both sides of a cut have counted their parts of
    lab.fab("heal", "--all")
    lab.edit(lambda inventory: inventory["job"].update(input=bible.glob))
    lab.fab("partition", "--for", "600")
    assert "[job] input" in lab.fab("start-job", "--repair", "manual", "--no-wait").stdout
    poll(lambda: job(lab).applied == len(bible.files))
    # Expect the sides to be named, each with its own count, on one screen
    assert "(h1, h2 | h3)" in lab.fab("read-repair", code=1).stdout
    replicas = lab.json("count", "--words", "the", "--each")["replicas"]
    first, last = (replicas[host]["words"][0][1] for host in ("h1", "h3"))
    assert first + last == bible.counts["the"]
    assert dict(lab.json("top", "--host", "h3")["words"])["the"] == last
    shown = on_terminal(lab, "status").splitlines()
    assert len(shown) <= 22
    assert shown[1].startswith("  waiting for `fab read-repair`: h1 is missing")
    assert "Run `fab read-repair`" in lab.fab("heal").stdout
    assert "waiting for `fab read-repair`" in lab.fab("verify", code=2).stdout
    # If the only copies of some splits are lost, and workers die; expect exact counts
    lab.fab("wipe-redis", "--host", "h3", "--yes")
    lab.fab("kill-worker", "--all")
    lab.fab("wait-ready")
    repair_to_the_end(lab)


def test_a_write_that_timed_out_is_not_delivered_later(
    lab: TestCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Given a write into a cut. Expect the kernel to drop it, and not to try on for minutes."""
    monkeypatch.setattr(replica, "ANSWER_SECONDS", 4.0)  # other tests are more patient
    own, h1 = config.load(lab.folder("h1") / "etc/wc.json"), lab.inventory.host("h1")
    client = replica.server(own.replicas[2], "worker", own.password("worker")).client
    with inside(lab.inventory.namespace(h1)):
        connection = client.connection_pool.get_connection()
    connection.send_command("PING")
    connection.read_response()
    port = f":{connection._sock.getsockname()[1]:04X} 030012C6:"  # and the address of h3
    sockets = Path(f"/proc/{lab.programs('h1')['redis']}/net/tcp")
    assert port in sockets.read_text()
    with faultline.Cluster(lab.path).partition(for_=600):
        connection.send_command("HSET", "{late}:stats", "late", 1)
        with pytest.raises((redis.TimeoutError, redis.ConnectionError)):
            connection.read_response()
        poll(lambda: port not in sockets.read_text(), 30)


def test_a_lost_host_is_adopted_after_read_repair(lab: TestCluster, bible: Corpus) -> None:
    def state() -> dict[str, Any]:
        return lab.json("status", code=1)["job"]

    with stopped(workers(lab)):
        lab.fab("start-job", "--input", bible.glob, "--repair", "manual", "--no-wait")
        lab.fab("stop-redis", "--host", "h3", "--for", "600")
    poll(lambda: state()["applied"])
    assert "fab read-repair" in state()["waits_for"][0]
    assert "adopt the splits assigned to h3" in lab.fab("read-repair", code=1).stdout
    poll(lambda: repair(lab) and state()["ended"])
    assert "h1 driver adopted splits from h3" in lab.fab("status", code=1).stdout
    assert lab.json("verify", "--without", "h3")["verdict"] == "valid"
