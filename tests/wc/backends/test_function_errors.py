"""Retrying a failed Redis function must have the same effect as one successful call.

Redis does not roll back the writes that a function made before an error. To cause errors, these
tests give a key the wrong type, or make Redis run out of memory.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
import redis

from tests.wc.support.cluster import Cluster
from wc.backends.backend_types import Commit, DueSplit
from wc.backends.redis.keys import JobKeys
from wc.backends.redis.result_store import LARGE_BYTES, ResultStore
from wc.backends.redis.work_queue import WorkQueue
from wc.counts import delta
from wc.crdt import bitmap
from wc.crdt.dot_sets import dot_digest, xor
from wc.crdt.merged_view import View
from wc.jobs.manifests.splits import FileSplit

pytestmark = pytest.mark.cluster

Attempt = Callable[[Callable[[], Any]], Any]
SPLIT = FileSplit("/in/a.txt", 0, 7, 12, -1, "none")
SMALL = {seq: delta.pack({"w": seq, f"w{seq}": 1}) for seq in range(1, 13)}
LARGE = delta.pack({f"{number:01000}": 1 for number in range(1 + LARGE_BYTES // 1000)})


@pytest.fixture(scope="module")
def client(one_host: Cluster) -> redis.Redis:
    return one_host.client("h1")


def run_scenario(client: redis.Redis, job: str, attempt: Attempt) -> dict[str, Any]:
    """Call every function through ``attempt``, and return the replies and the final state."""
    queue, store = WorkQueue(client, job, "h1"), ResultStore(client, job)
    replies: list[Any] = []

    def call(act: Callable[[], Any]) -> Any:
        replies.append(attempt(act))
        return replies[-1]

    def commit(claim: Any, packed: bytes) -> None:
        commits = [Commit(claim.seq, claim.entry, packed)]
        call(lambda: store.commit("h1", commits, settle=True))

    call(lambda: queue.enqueue("h1", [(seq, SPLIT) for seq in range(1, 7)]))
    call(lambda: queue.inject("h1", [DueSplit(7, SPLIT, 0.0, 1)]))
    claims = attempt(lambda: queue.claim("h1/a:1", 7, ["h1"]))
    call(lambda: queue.renew("h1/a:1", "h1", [claim.entry for claim in claims]))
    commit(claims[0], SMALL[1])
    commit(claims[1], LARGE)
    commit(claims[6], SMALL[7])
    call(lambda: store.commit_increments("h1", [Commit(3, claims[2].entry, SMALL[3])], settle=True))
    call(lambda: queue.drop("h1", claims[3:4]))
    call(lambda: queue.fail(claims[4], {"error": "no"}, final=True, max_deliveries=9))
    call(lambda: queue.takeover("h1/b:2", 0, 1, 1, ["h1"]))
    call(lambda: queue.speculate("h1/b:2", 1, ["h1"]))
    call(lambda: queue.requeue("h1", [(4, SPLIT)]))
    call(lambda: store.apply("h1", [(seq, SMALL[seq]) for seq in (4, 8, 9)]))
    call(lambda: store.retract("h1", [(1, b""), (10, b"")]))
    call(lambda: store.seal("h1", 1, 12, 2))
    call(lambda: store.keep_manifest("h1", 1, b"packed"))
    call(lambda: store.mark_dead("h1", {11: {"error": "no"}}))
    base = delta.pack({"w": 1, "w1": 1})
    digest = dot_digest("h1", 1, SMALL[1])
    call(lambda: store.rebase("h1", base, 1, b"", digest, [(1, SMALL[1])]))
    call(lambda: store.trim("h1", [1]))
    call(lambda: store.unapply("h1", [9]))
    both = delta.pack({"w": 1, "w1": 1} | {f"{n:01000}": 1 for n in range(1 + LARGE_BYTES // 1000)})
    digest = xor(digest, dot_digest("h1", 2, LARGE))
    call(lambda: store.rebase("h1", both, 2, b"", digest))
    call(lambda: store.retract("h1", [(2, LARGE)]))
    call(lambda: store.retry_dead("h1", 1))
    call(lambda: store.recheck("h1"))
    dots, view = store.dot_sets("h1"), View(["h1"])
    view.refresh(store)
    status = store.status(["h1"])
    return {
        "replies": replies,
        "applied": list(bitmap.members(dots.applied)),
        "retracted": list(bitmap.members(dots.retracted)),
        "through": dots.through,
        "status": status.origins,
        "dead": store.dead(),
        "counts": dict(view.tally.items()),
        "published": store.published_top(0),
        "backlog": queue.backlog("h1"),
    }


@pytest.fixture(scope="module")
def expected(client: redis.Redis) -> dict[str, Any]:
    return run_scenario(client, "undisturbed", lambda act: act())


def test_the_scenario_gives_the_expected_result_if_no_call_fails(
    expected: dict[str, Any],
) -> None:
    assert expected["applied"] == [1, 2, 3, 4, 7, 8]
    assert expected["retracted"] == [1, 2, 10]
    assert expected["counts"] == {"w": 7 + 4 + 8, "w4": 1, "w7": 1, "w8": 1}
    assert expected["status"]["h1"].lost == 0


@pytest.mark.parametrize("name", [key.partition("}:")[2] for key in JobKeys("").all(["h1"])])
def test_calls_can_be_retried_after_a_wrong_type_error(
    client: redis.Redis, expected: dict[str, Any], name: str
) -> None:
    """Before each call, one of the job's keys is temporarily given the wrong type (a set)."""
    job = f"wrong-{name.replace(':', '-')}"
    key, backup = f"{{{job}}}:{name}", f"{{{job}}}:backup"

    def attempt(act: Callable[[], Any]) -> Any:
        if client.exists(key):
            client.rename(key, backup)
        client.sadd(key, "odd")
        try:
            result, failed = act(), False
        except redis.ResponseError:
            failed = True
        if client.type(key) == b"set":
            client.unlink(key)
        if client.exists(backup):
            client.rename(backup, key)
        return act() if failed else result

    assert run_scenario(client, job, attempt) == expected


def test_calls_can_be_retried_after_an_out_of_memory_error(
    client: redis.Redis, expected: dict[str, Any]
) -> None:
    def attempt(act: Callable[[], Any]) -> Any:
        client.config_set("maxmemory", 1)
        try:
            with pytest.raises(redis.ResponseError, match=r"OOM|maxmemory"):
                act()
        finally:
            client.config_set("maxmemory", 0)
        return act()

    assert run_scenario(client, "full", attempt) == expected
