"""The README's six commands, from an empty machine to a verified result.

This test runs in the default tier, so it must work for any user and on any Linux.
"""

import psutil
import pytest

from provision.connect import placement
from provision.connect.factory import capabilities
from tests.end_to_end.support import holding, host_names, job_files, wait_for_fork_servers
from tests.runner.large import large
from tests.runner.machine import skip
from tests.support.netns import poll, unique_name, write_inventory

pytestmark = [pytest.mark.cluster, pytest.mark.main]

#: An upper bound on the number of delayed commits that can arrive after the partition heals.
LATE_COMMITS = 6
#: The kind of cluster that "auto" selects on this machine.
DEFAULT = placement.LOOPBACK if placement.namespace_problem() else placement.NETNS


@pytest.fixture(
    params=[
        pytest.param(kind, marks=[pytest.mark.xdist_group(kind)] + [large] * (kind != DEFAULT))
        for kind in placement.KINDS
    ]
)
def lab(request, tmp_path):
    """An unprovisioned cluster of each kind (netns and loopback).

    The default kind has three hosts, as in the README. The other kind has two, to save time.
    """
    problem = placement.namespace_problem()
    if problem and request.param == placement.NETNS:
        skip(f"needs network namespaces: {problem}")
    is_default = request.param == DEFAULT
    settings = {"connection": "auto"} if is_default else {"connection": request.param, "hosts": 2}
    document = {
        "cluster": {"name": unique_name(), **settings},
        "workers": {"per_host": 1, "lease_seconds": 2},
    }
    cluster = write_inventory(tmp_path / "inventory.toml", document)
    assert cluster.inventory.cluster.connection == request.param
    try:
        yield cluster
    finally:
        cluster.fab("destroy", "--yes")


def test_the_six_commands_in_the_readme_produce_exact_counts(lab):
    provision(lab)

    assert "sample text" in lab.fab("start-job").stdout
    assert lab.call("start-job", "--no-wait") == {"job": "sample-1", "attached": True}
    assert lab.json("slow-worker", "--cpu", "50", "--for", "600")["measured"][0]["limit"] == 50
    partition_until_the_replicas_diverge(lab)
    # Hold the workers, so that nothing changes during the repair and the job stays unfinished.
    with holding(lab, "before-commit") as holds:
        for held in holds:
            held.wait()
        heal_and_repair(lab)
        lab.call("end-stream")
        inject_short_faults(lab)

    def repair_until_finished():
        lab.call("read-repair", code=(0, 1))
        return len(job_files(lab, "sample-1", "outcome.json")) == len(host_names(lab))

    poll(repair_until_finished)
    assert lab.json("verify")["verdict"] == "valid"
    assert '"read-repair"' in (lab.inventory.runs.folder / "latest/events.jsonl").read_text()
    summary = lab.call("start-job", "--name", "sample-1")
    assert sum(worker["splits"] for worker in summary["workers"]) >= summary["splits"]
    assert {row["process"] for row in summary["repairs"]} == {"read-repair"}
    assert summary["workers"][0]["faults"][0] == "limited to 50% of one core (ended)"

    # Wiping Redis makes the finished job look unfinished, but `start-job` must not attach to it.
    lab.call("wipe-redis", "--host", "h1", "--yes")
    assert lab.call("start-job", "--no-wait")["job"] == "sample-2"

    lab.fab("destroy", "--yes")
    assert not processes_of(lab)
    assert not lab.folder("h1").parent.exists()


def provision(lab):
    has_firewall = capabilities(lab.inventory).has_firewall
    assert "fab provision" in lab.fab("kill-worker", code=2 if has_firewall else 1).stderr
    assert ("Hosts are plain processes on 127." in lab.fab("provision").stdout) != has_firewall
    lab.fab("wait-ready")
    wait_for_fork_servers(lab)
    assert not any(host["changed"] for host in lab.json("provision")["hosts"].values())


def partition_until_the_replicas_diverge(lab):
    *others, isolated = hosts = host_names(lab)
    partition = lab.json("partition", "--for", "600")
    assert partition["firewall"] == capabilities(lab.inventory).has_firewall
    for host in others:
        assert not partition["reachability"][host][isolated]
        assert not partition["reachability"][isolated][host]

    def have_diverged():
        status = lab.call("status", code=(0, 1))
        assert status["workers"][0]["faults"][0] == "limited to 50% of one core"
        missing = status["job"]["missing"]
        return all(missing.get(host, 0) > LATE_COMMITS for host in hosts)

    poll(have_diverged)


def heal_and_repair(lab):
    isolated = host_names(lab)[-1]
    assert lab.json("heal")["needs_repair"]
    repair = lab.json("read-repair")
    assert repair["copied"] > 0
    before, after = repair["before"]["sample-1"], repair["after"]["sample-1"]
    assert before["h1"]["digest"] != before[isolated]["digest"]
    assert after["h1"]["digest"] == after[isolated]["digest"]
    assert after[isolated]["count"] > before[isolated]["count"] > 0


def inject_short_faults(lab):
    """Inject a partition and several process faults, and wait until all of them have healed."""
    lab.call("partition", "--one-way", "h1:h2", "--for", "2", "--unmeasured")
    lab.call("pause-worker", "--host", "h1", "--for", "3")
    lab.call("kill-worker", "--host", "h2")
    lab.call("kill-redis", "--host", "h1")
    lab.call("restore-worker")
    lab.call("wait-ready")
    poll(lambda: not lab.call("status", code=(0, 1))["faults"])


def processes_of(cluster):
    """Return the command lines that mention the cluster's folder or the address of its Redis."""
    marks = [f"/{cluster.name}/"]
    if cluster.inventory.cluster.subnet.is_loopback:
        marks += [f"{host.address}:" for host in cluster.inventory.hosts]
    lines = (" ".join(p.info["cmdline"] or ()) for p in psutil.process_iter(["cmdline"]))
    return [line for line in lines if any(mark in line for mark in marks)]
