"""Jobs on three real RedisRaft nodes. These tests are skipped unless RedisRaft is installed."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Iterator
from functools import partial

import pytest

from tests.runner.large import large
from tests.wc.support.cluster import SECONDS, Node, eventually
from tests.wc.support.disk import damage_file
from tests.wc.support.raft_cluster import RaftCluster
from wc.backends.redis.start import repair_files
from wc.cli import raft_admin
from wc.errors import Unavailable
from wc.host import config
from wc.jobs.job_folder import JobFolder

pytestmark = [pytest.mark.cluster, large]

FILES, LINES, SPLIT_BYTES = 12, 8000, 20_000
Words = tuple[str, dict[str, int]]


@pytest.fixture(scope="module")
def raft(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RaftCluster]:
    with RaftCluster(tmp_path_factory.mktemp("raft")) as cluster:
        # Use the slow Python kernel, so that the tests have time to kill nodes during a job.
        cluster.environment["FAULTLINE_KERNEL"] = "python"
        cluster.start()
        yield cluster


@pytest.fixture(scope="module")
def words(tmp_path_factory: pytest.TempPathFactory) -> Words:
    """Write the input files, and return their glob pattern and their word counts."""
    folder, counts = tmp_path_factory.mktemp("words"), Counter[str]()
    for number in range(FILES):
        text = "".join(f"w{number} of{n % 97} the\n" for n in range(LINES))
        (folder / f"{number}.txt").write_text(text)
        counts.update(text.split())
    return f"{folder}/*.txt", dict(counts)


def states(cluster: RaftCluster) -> dict[str, str]:
    """Return each node's state according to the leader, or {} if there is no leader."""
    replica = cluster.replica("admin")
    try:
        nodes: dict[str, str] = replica.server().raft["nodes"]
        return nodes
    except Unavailable:
        return {}
    finally:
        replica.close()


def wait_until_healthy(cluster: RaftCluster) -> dict[str, str]:
    """Wait until all nodes are connected, and return their states."""

    def healthy_states() -> dict[str, str]:
        now = states(cluster)
        return now if sorted(now.values()) == ["connected", "connected", "leads"] else {}

    found: dict[str, str] = eventually(healthy_states, "all nodes are connected")
    return found


def leader(cluster: RaftCluster) -> Node:
    return cluster.node(
        next(n for n, state in wait_until_healthy(cluster).items() if state == "leads")
    )


def applied(cluster: RaftCluster, job: str) -> int:
    replica = cluster.replica()
    try:
        return replica.job(job).status(["h1"]).origins["h1"].applied
    except Unavailable:
        return 0
    finally:
        replica.close()


def assert_exact_counts(cluster: RaftCluster, job: str, words: Words) -> None:
    (outcome,) = cluster.wait(job)
    assert outcome.complete, outcome
    assert cluster.counts(job)[0] == words[1]


def test_a_job_finishes_while_nodes_are_killed_one_at_a_time(
    raft: RaftCluster, words: Words
) -> None:
    raft.submit("killed", words[0], SPLIT_BYTES)
    ended, kills = threading.Event(), 0

    def kill() -> None:
        nonlocal kills
        while not ended.is_set():
            # Alternate between the leader and a follower. leader() waits for all nodes to recover.
            first = leader(raft)
            victim = first if kills % 2 == 0 else next(n for n in raft.nodes if n is not first)
            victim.kill_redis()
            kills += 1
            victim.start_redis()

    killer = threading.Thread(target=kill)
    killer.start()
    try:
        assert_exact_counts(raft, "killed", words)
    finally:
        ended.set()
        killer.join()
    assert kills > 1


def test_a_job_waits_while_a_majority_of_nodes_is_down(raft: RaftCluster, words: Words) -> None:
    first = leader(raft)
    victims = [first, next(node for node in raft.nodes if node is not first)]
    for node in victims:
        node.kill_redis()
    raft.submit("waits", words[0], SPLIT_BYTES)
    folder = JobFolder(raft.nodes[0].folder / "jobs" / "waits")
    away = ", ".join(sorted(node.name for node in victims))
    facts = ("no leader", "2 of 3 nodes", f"({away})")

    def reason() -> str:
        progress, _ = folder.read_progress()
        return progress.troubles.get("replica h1", "") if progress else ""

    eventually(lambda: all(fact in reason() for fact in facts), "the driver reports the cause")
    assert folder.outcome() is None

    # Restarting one node is enough to restore the majority.
    victims[0].start_redis()
    assert_exact_counts(raft, "waits", words)
    victims[1].start_redis()
    wait_until_healthy(raft)


def test_a_node_rejoins_the_cluster_after_losing_its_disk(raft: RaftCluster, words: Words) -> None:
    node = leader(raft)
    node.kill_redis()
    for path in node.folder.glob("raft*"):
        path.unlink()
    node.start_redis()
    assert raft_admin.check(config.load(node.config_path))["error"] == (
        f"{node.name} is uninitialized"
    )
    raft_admin.load(config.load(node.config_path), SECONDS)
    wait_until_healthy(raft)

    # The node receives the function library from its peers, so loading it again changes nothing.
    libraries = raft.client(node.name).execute_command("RAFT.DEBUG", "EXEC", "FUNCTION", "LIST")
    assert b"wc" in libraries[0]
    raft.submit("again", words[0], SPLIT_BYTES)
    assert_exact_counts(raft, "again", words)
    assert raft_admin.load(config.load(node.config_path), SECONDS)["changed"] is False


@pytest.mark.parametrize("truncate", [False, True], ids=["flip", "truncation"])
@pytest.mark.parametrize(
    ("file", "fraction"),
    [("raftlog.db", 0.0), ("raftlog.db", 0.9), ("raftlog.db.meta", 0.5), ("raft.rdb", 0.5)],
)
def test_one_command_repairs_a_node_whose_files_are_damaged(
    raft: RaftCluster, file: str, fraction: float, truncate: bool
) -> None:
    states = wait_until_healthy(raft)
    node = next(node for node in raft.nodes if states[node.name] == "connected")
    local = raft.client(node.name)
    local_value = partial(local.execute_command, "RAFT.DEBUG", "EXEC", "GET", "key")
    local.execute_command("RAFT.DEBUG", "COMPACT")
    for number in range(20):
        raft.client(leader(raft).name).set("key", number)
    eventually(lambda: local_value() == b"19", "the node has the writes")

    node.kill_redis()
    path = node.folder / file
    damage_file(path, int(8 * fraction * path.stat().st_size), truncate=truncate)
    repair_files(node.folder, has_log=False, has_saved_results=True)
    node.start_redis()

    (damage,) = eventually(lambda: raft.ask(node, "state").get("damage"), "damage is reported")
    assert damage["command"] == "fab provision"
    assert not raft_admin.check(config.load(node.config_path))["ping"]
    raft_admin.load(config.load(node.config_path), SECONDS)

    wait_until_healthy(raft)
    assert not raft.ask(node, "state")["damage"]
    raft.client(leader(raft).name).set("key", "new")
    eventually(lambda: local_value() == b"new", "the node has caught up")


def test_a_deposed_leader_is_not_reported_as_the_leader(raft: RaftCluster) -> None:
    first = leader(raft)
    replica = raft.replica("admin")
    replica.server()
    read = replica.nodes.leader.exists

    def read_and_step_down(*names: str) -> None:
        read(*names)
        raft.client(first.name).execute_command("RAFT.TRANSFER_LEADER")

    replica.nodes.leader.exists = read_and_step_down
    assert replica.server().raft["leader"] != first.name
    replica.close()


def test_nodes_recover_from_a_snapshot_after_the_log_is_compacted(
    raft: RaftCluster, words: Words
) -> None:
    first = leader(raft)
    behind, other = (node for node in raft.nodes if node is not first)
    behind.kill_redis()
    raft.submit("compacted", words[0], SPLIT_BYTES)
    assert_exact_counts(raft, "compacted", words)
    for node in (first, other):
        raft.client(node.name).execute_command("RAFT.DEBUG", "COMPACT")

    # The entries that this node missed are gone, so it needs the leader's snapshot.
    behind.start_redis()
    eventually((behind.folder / "raft.rdb").exists, "the snapshot has arrived")
    wait_until_healthy(raft)
    for node in raft.nodes:
        node.kill_redis()
    for node in raft.nodes:
        node.start_redis()
    wait_until_healthy(raft)
    for node in raft.nodes:
        libraries = raft.client(node.name).execute_command("RAFT.DEBUG", "EXEC", "FUNCTION", "LIST")
        assert b"wc" in libraries[0]
    assert raft.counts("compacted")[0] == words[1]
    raft.submit("afterwards", words[0], SPLIT_BYTES)
    assert_exact_counts(raft, "afterwards", words)
