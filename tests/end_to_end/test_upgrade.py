"""`fab provision` upgrades a running cluster of the latest release.

tests/migrations/ opens the stored data of every release.
"""

import pwd
from unittest.mock import patch

import pytest

from provision.connect.contract import ConnectorError
from provision.host import execution, namespaces
from provision.host.plan import Options
from provision.provisioning import provision
from provision.step_reporter import Reporter
from tests.cluster.faults.network.wires import all_rules
from tests.cluster.faults.worker import Worker, records
from tests.end_to_end import tls
from tests.end_to_end.old_versions import old_version
from tests.end_to_end.support import count_of, same, until, write_texts
from tests.runner.large import large
from tests.support.netns import netns_cluster, ssh_cluster
from tests.wc.support.raft_cluster import raft_settings, require_raft

pytestmark = pytest.mark.cluster

WORKERS = {"per_host": 1, "lease_seconds": 2}
UNTIL_HEALED = ("--for", "3600", "--unmeasured")
MODES = {
    "aof": {"durability": "aof"},
    "expiring certificates": {"tls": True},
    "single": {"replication": "single"},
    "wait": {"replication": "wait"},
    "raft": {"replication": "raft"},
}
#: The actions before which a migration is interrupted, in order.
STEPS = (
    "save Redis's data",
    "stop the processes",
    "secrets/driver",
    "wc.json",
    "migrate the jobs' files",
    "migrate Redis's data",
    "record format",
    "start supervisord",
)
over_ssh = pytest.mark.needs("openssh-client", "openssh-server")


def start_stream(old, folder):
    files = write_texts(folder, a="all a", b="all b", c="all c").replace("*", "[abc]")
    old.fab("stream", "--input", files, "--rate=10", "--loop", "--name=clicks", "--no-wait")
    until(lambda: counted(old))


def counted(cluster):
    return count_of(cluster.json("top", "--job", "clicks"))["all"]


def assert_stream_resumes_and_is_exact(cluster):
    before = counted(cluster)
    until(lambda: counted(cluster) > before)

    cluster.call("end-stream", "--job", "clicks")
    answer = cluster.call("start-job", "--name", "clicks")
    (job,) = [job for job in cluster.call("jobs")["jobs"] if job["name"] == "clicks"]
    assert count_of(answer)["all"] == job["files"]
    assert cluster.call("verify", "--job", "clicks")["verdict"] == "valid"


def interrupt_provisioning(cluster, before):
    """Run `fab provision`, and cut off every host just before the action that mentions a text."""
    execute = execution.execute

    def execute_until_step(hosts, host, batch):
        for action in batch:
            if before in action.reason:
                raise ConnectorError("interrupted")
            yield from execute(hosts, host, [action])

    inventory = cluster.inventory
    reporter = Reporter([host.name for host in inventory.hosts], None)
    with patch.object(execution, "execute", execute_until_step):
        provision(inventory, list(inventory.hosts), Options(), reporter)
    assert all(counts.failed for counts in reporter.counts.values()), before


def assert_nothing_is_left(cluster):
    assert not namespaces.of_cluster(cluster.name)
    assert not cluster.folder("h1").parent.exists()
    assert not [user for user in pwd.getpwall() if user.pw_name.startswith(f"fl-{cluster.name}")]


def test_a_running_cluster_with_active_faults_is_upgraded(tmp_path, folder, bible):
    tables = {"workers": WORKERS, "redis": {"durability": "none"}}
    with netns_cluster(tmp_path, 2, **tables) as cluster:
        with old_version(cluster, tmp_path) as old:
            old.fab("provision")
            old_environment = (old.folder("h1") / "env").resolve()
            rules = all_rules(cluster)

            # Only Redis's memory has these counts.
            tls.count_once(old, folder, "finished")

            start_stream(old, folder)
            old.fab("partition", "--isolate", "h2", *UNTIL_HEALED)
            old.fab("slow-worker", "--cpu", "30", *UNTIL_HEALED)
            old.fab("pause-worker", "--host", "h2", "--for", "3600")
            old.fab("start-job", "--name", "unfinished", "--input", bible.glob, "--no-wait")

        for command in ("status", "heal"):
            assert cluster.error(command) == "h1 runs another version. Run `fab provision`."
        assert "without --limit" in cluster.error("provision", "--limit", "h1")
        assert "migrate Redis's data" in cluster.fab("provision", "--check").stdout
        assert len(records(cluster)) == 4

        for step in STEPS:
            interrupt_provisioning(cluster, before=step)
        cluster.fab("provision")
        assert (records(cluster), all_rules(cluster)) == ([], rules)
        assert Worker(cluster, "h1", 0).sound
        assert not old_environment.exists()
        assert not any(host["changed"] for host in cluster.json("provision")["hosts"].values())

        assert cluster.call("top", "--job", "finished")["words"] == tls.COUNTS
        answer = cluster.call("start-job", "--name", "unfinished", "--top", "all")
        assert same(count_of(answer), bible.counts)
        assert_stream_resumes_and_is_exact(cluster)
    assert_nothing_is_left(cluster)


@large
@over_ssh
@pytest.mark.parametrize("settings", MODES.values(), ids=MODES)
def test_every_mode_is_upgraded_over_ssh_and_changes_to_tls(tmp_path, folder, settings):
    with ssh_cluster(tmp_path, **ssh_tables(settings)) as cluster:
        with old_version(cluster, tmp_path) as old:
            old.fab("provision")
            tls.count_once(old, folder, "finished")
            start_stream(old, folder)
            old.fab("partition", "--isolate", "h3", *UNTIL_HEALED)

        cluster.fab("provision")
        assert cluster.fab("provision").stdout.count("changed=0 ") == 3
        assert cluster.json("connect")["tls"]
        assert cluster.fab("doctor", code=(0, 1)).stdout.count("never expires") == 6
        assert cluster.json("top", "--job", "finished")["words"] == tls.COUNTS
        assert_stream_resumes_and_is_exact(cluster)


def ssh_tables(settings):
    if settings.get("replication") == "raft":
        require_raft()
        settings = settings | raft_settings()
    return {"redis": settings, "workers": WORKERS, "job": {"shared_files": True}}


@large
@over_ssh
@pytest.mark.parametrize("mode", ["crdt", "wait", "raft"])
def test_a_host_that_misses_the_upgrade_is_shut_out_until_it_is_migrated(tmp_path, folder, mode):
    with ssh_cluster(tmp_path, **ssh_tables({"replication": mode, "tls": False})) as cluster:
        with old_version(cluster, tmp_path) as old:
            old.fab("provision")
            start_stream(old, folder)

        # Only SSH fails to reach h3, so its old programs keep trying to use the other hosts.
        without_h3 = cluster.edited_copy(lambda inventory: inventory["hosts"][2].update(port=1))
        without_h3.fab("provision", code=(1, 2))
        passwords = [(cluster.folder(h) / "etc/secrets/driver").read_text() for h in ("h1", "h3")]
        assert passwords[0] != passwords[1]
        assert cluster.error("status") == "h3 runs another version. Run `fab provision`."

        cluster.fab("provision")
        assert_stream_resumes_and_is_exact(cluster)


@large
def test_a_cluster_with_active_faults_is_destroyed_without_an_upgrade(tmp_path):
    programs = [{"name": "node", "command": "sleep 3000"}]
    with (
        netns_cluster(tmp_path, 2, workers=WORKERS, programs=programs) as cluster,
        old_version(cluster, tmp_path) as old,
    ):
        old.fab("provision")
        old.fab("partition", *UNTIL_HEALED)
        old.fab("slow-worker", "--cpu", "30", *UNTIL_HEALED)
        old.fab("pause", "--process", "node", "--for", "3600")
    assert_nothing_is_left(cluster)
