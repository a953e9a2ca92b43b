"""The servers of `wait` mode, broken in random orders: the cluster gets out of it by itself."""

from __future__ import annotations

import os
import random
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest
import redis

from tests.wc.support.cluster import Node, eventually
from tests.wc.support.sentinel_cluster import SentinelCluster, signal_server
from tests.wc.support.texts import write_files

pytestmark = pytest.mark.cluster

#: Half of what it is: a replica that is cut off for ten seconds is no candidate any more.
DOWN_AFTER = 1.0
#: How often the servers are broken, and the seed of how.
ROUNDS, SEED = int(os.environ.get("FAULTLINE_FAILOVERS", "3")), 35
#: Within so many seconds after the last fault there is a primary with two replicas.
SECONDS = 60.0


@pytest.fixture
def trio(tmp_path: Path) -> Iterator[SentinelCluster]:
    with SentinelCluster(tmp_path, DOWN_AFTER) as cluster:
        cluster.settled()
        yield cluster


def cut(trio: SentinelCluster, node: Node) -> None:
    """A replica cannot log in to its primary, so it has no link to it."""

    def is_up() -> bool:
        with suppress(redis.ConnectionError):
            return bool(trio.client(node.name).ping())
        return False

    eventually(is_up, f"{node.name} has restarted after an earlier kill")
    trio.client(node.name).config_set("masterauth", "wrong")
    trio.client(node.name).client_kill_filter(_type="master")


def join(trio: SentinelCluster, node: Node) -> None:
    trio.client(node.name).config_set("masterauth", trio.peer)


def test_a_wiped_primary_whose_replicas_lost_it_long_ago(trio: SentinelCluster) -> None:
    # Given two replicas without a link to the primary, one of which got more before
    primary = trio.settled()
    first, last = trio.others(primary)
    writer = trio.client(primary.name)
    writer.config_set("min-replicas-to-write", 0)
    writer.set("early", 1)
    writer.wait(2, 0)
    cut(trio, first)
    writer.set("late", 1)
    writer.wait(1, 0)
    cut(trio, last)
    eventually(
        lambda: all(
            trio.client(n.name).info("replication").get("master_link_down_since_seconds", 0)
            > 10 * DOWN_AFTER + 1
            for n in (first, last)
        ),
        "no replica is a candidate",
    )
    # If the primary dies, and has lost its files
    trio.held.add(primary)
    signal_server(primary, signal.SIGKILL)
    trio.delete_files(primary)
    trio.held.clear()
    for node in (first, last):
        join(trio, node)
    # Expect a new primary, and all to have what that replica had which had the most
    trio.settled(SECONDS)
    for node in trio.nodes:
        eventually(lambda n=node: trio.client(n.name).exists("early", "late") == 2, "all have both")


def broken(trio: SentinelCluster, node: Node, fault: str) -> Callable[[], None]:
    """Break a server; what heals it."""
    if fault == "cut":
        cut(trio, node)
        return lambda: join(trio, node)
    if fault == "pause":
        signal_server(node, signal.SIGSTOP)
        return lambda: signal_server(node, signal.SIGCONT)
    trio.held.add(node)
    signal_server(node, signal.SIGKILL)
    if fault == "wipe":
        trio.delete_files(node)
    return lambda: trio.held.remove(node)


def break_by_chance(trio: SentinelCluster, chance: random.Random) -> list[str]:
    """Break and heal servers in any order, for as long as matters to a Sentinel. What was done."""
    healers: dict[Node, Callable[[], None]] = {}
    done = []
    for _ in range(chance.randint(2, 6)):
        node = chance.choice(trio.nodes)
        if node in healers:
            healers.pop(node)()
            done.append(f"heal {node.name}")
        else:
            fault = chance.choice(("kill", "wipe", "pause", "cut"))
            healers[node] = broken(trio, node, fault)
            done.append(f"{fault} {node.name}")
        seconds = chance.choice((0.0, 1.0, 12.0)) * DOWN_AFTER
        done.append(f"{seconds:g} s")
        time.sleep(seconds)  # how long it is broken
    for heal in healers.values():
        heal()
    return done


def test_whatever_was_broken_in_any_order_a_job_ends_and_is_right(
    trio: SentinelCluster, tmp_path: Path
) -> None:
    expected = write_files(tmp_path / "in", 12, 1000)
    chance = random.Random(SEED)
    trio.spawn(trio.nodes[0], "driver")
    for node in trio.nodes[:2]:
        trio.spawn(node, "worker")
    for number in range(ROUNDS):
        # Given a job that has just begun, and servers that are killed, wiped, paused and cut off
        job = f"job-{number}"
        trio.submit(job, f"{tmp_path}/in/*.txt")
        done = ", ".join(break_by_chance(trio, chance))
        # Expect a primary with two replicas soon after the last has ended, and exact counts
        print(f"round {number} of seed {SEED}: {done}")
        began = time.monotonic()
        primary = trio.settled(SECONDS)
        print(f"settled after {time.monotonic() - began:.1f} s: {primary.name}")
        trio.wait(job)
        trio.wait_for_counts(job, expected)
