"""How counts get into the result: which ways stay exact whatever dies, and which do not."""

from __future__ import annotations

import json
import multiprocessing
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import replace
from itertools import product
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from tests.wc.support.cluster import Cluster, eventually
from wc.backends.api import Commit, Extent
from wc.backends.redis.result_store import ResultStore
from wc.backends.replica_set import ReplicaSet
from wc.cli import top_groups
from wc.cli.count import count
from wc.cli.top import top
from wc.core import config
from wc.counts import delta
from wc.inputs.expand import expand
from wc.jobs.folder import JobFolder
from wc.jobs.manifests.manifest import Manifest
from wc.jobs.reading import Reading
from wc.jobs.spec import COMMITS, JobSpec, SpecError
from wc.transfer.export import export
from wc.transfer.state_file import StateError
from wc.worker.commit_variants import EMPTY
from wc.worker.crash_points import INCREMENTS, NAMES, CrashPoints
from wc.worker.daemon import Worker
from wc.worker.step import Stepper

pytestmark = pytest.mark.cluster

POINTS = [name for name in NAMES if name != "before-exit"]
#: Where a worker dies after some increments, and before its split is settled.
MISCOUNTS = {
    *(("pipeline", point) for point in INCREMENTS),
    *(("per-word", point) for point in (*INCREMENTS, "while-counting", "before-commit")),
}
#: Points that a variant does not have.
ABSENT = set(product(("delta", "fcall"), INCREMENTS))
#: Tried with three replicas (test_crashes.py), and here at one point.
TRIED = {("delta", point) for point in POINTS if point != "after-claim"}
TEXT = "one two two three three three é\n" * 20
WORDS = Counter(TEXT.split())

fork = multiprocessing.get_context("fork")


@pytest.fixture(scope="module")
def single(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A host with the one replica and a driver, for all tests of this module."""
    with Cluster(tmp_path_factory.mktemp("single"), 1, replication="single") as cluster:
        cluster.spawn(cluster.nodes[0], "driver")
        yield cluster


def store(cluster: Cluster, job: str) -> ResultStore:
    return ResultStore(cluster.replicas().by_name["h1"].client, job)


def submit(
    cluster: Cluster, folder: Path, name: str, commit: str, split_bytes: int = 1 << 20
) -> JobSpec:
    """Count one file, in one split or more."""
    text = folder / "in.txt"
    if not text.exists():
        text.write_text(TEXT)
    spec = JobSpec(
        name, str(text), "whitespace", "strict", split_bytes, 1, ("h1",), True, time.time(),
        commit=commit,
    )  # fmt: skip
    manifest = Manifest(spec.split_bytes, expand(str(text), Reading(spec.tokenizer)))
    JobFolder(cluster.nodes[0].folder / "jobs" / name).prepare(spec, manifest, activate=True)
    return spec


def work(cluster: Cluster, job: str, index: int) -> multiprocessing.process.BaseProcess:
    """A worker that does one job; a fork, as many of them start sooner so."""

    def serve() -> None:
        worker = Worker(config.load(cluster.nodes[0].config_path), index)
        while not store(cluster, job).status(["h1"]).settled:
            worker.run(job)

    process = fork.Process(target=serve)
    process.start()
    return process


def compare(cluster: Cluster, job: str, folder: Path) -> dict[str, object]:
    """What `verify` asks of a replica."""
    expected = folder / "expected.json"
    expected.write_text(json.dumps(WORDS))
    options = ("--job", job, "--expected", str(expected), "--limit", "2")
    return cluster.ask(cluster.nodes[0], "compare", *options)


def test_earlier_versions_refuse_a_job_that_they_cannot_do() -> None:
    spec = JobSpec("job", "", "whitespace", "strict", 1, 1, ("h1",), True, 0.0)
    assert '"commit"' not in spec.to_json()
    other = replace(spec, commit="fcall")
    assert JobSpec.from_json(other.to_json()) == other
    with pytest.raises(SpecError, match=r"--commit .*delta, fcall.*'twice'"):
        replace(spec, commit="twice")


def test_one_call_adds_many_words_once(single: Cluster) -> None:
    # Given a split of more words than a Lua function can have values on its stack
    words = {f"word{number}": 1 + number % 3 for number in range(12_000)}
    commits = [Commit(1, "", delta.pack(words))]
    results = store(single, "many")
    # If it is committed twice, as by a speculative copy or after an answer that was lost
    assert results.commit_increments("h1", commits, settle=False) == [True]
    assert results.commit_increments("h1", commits, settle=False) == [False]
    # Expect it to count once, and its delta to be empty
    assert dict(results.published()) == words
    assert results.deltas("h1", [1]) == [EMPTY]
    # and, once it is noted, to be the whole result of that state
    assert results.extent() is None
    state = results.status(["h1"]).digest
    assert results.note_published(state) == results.extent() == Extent(12_000, 12_000, 0)
    assert results.status(["h1"]).published == state


def test_a_worker_that_dies_miscounts_only_where_a_commit_is_not_atomic(
    single: Cluster, tmp_path: Path
) -> None:
    # Given a job for each variant and crash point
    cases = [case for case in product(COMMITS, POINTS) if case not in ABSENT | TRIED]
    jobs = {case: "-".join(case) for case in cases}
    orders = single.nodes[0].folder / "crash"
    orders.mkdir()
    for index, (commit, point) in enumerate(cases):
        submit(single, tmp_path, jobs[commit, point], commit)
        (orders / f"worker-{index}.json").write_text(json.dumps({"at": point}))
    for job in jobs.values():
        eventually(lambda j=job: store(single, j).status(["h1"]).origins["h1"].high, "it is queued")
    # If its worker dies there
    died = [work(single, job, index) for index, job in enumerate(jobs.values())]
    for process in died:
        process.join()
    codes = {case: process.exitcode for case, process in zip(cases, died, strict=True)}
    assert codes == dict.fromkeys(cases, -signal.SIGKILL)
    assert not any(orders.iterdir())
    counted = {case: Counter(single.counts(job)[0]) for case, job in jobs.items()}
    settled = {case: store(single, job).settled("h1", [1]) for case, job in jobs.items()}
    # and another one does the rest
    for process in [work(single, job, index) for index, job in enumerate(jobs.values())]:
        process.join()
        assert process.exitcode == 0
    for job in jobs.values():
        single.wait(job)
    # Expect the increments of the dead to be counted twice, where they had not ended the split
    miscounted = set()
    for case, job in jobs.items():
        ended = settled[case][0][0] or case[0] == "delta"
        twice = Counter() if ended else counted[case]
        assert Counter(single.counts(job)[0]) == WORDS + twice, case
        if twice:
            miscounted.add(case)
    assert miscounted == MISCOUNTS
    # of one word, of half of them, and of all
    assert counted["per-word", "between-increments"].total() == 1
    assert len(counted["pipeline", "between-increments"]) == len(WORDS) // 2
    assert counted["pipeline", "after-increments"] == counted["per-word", "before-commit"] == WORDS
    # and the comparison to tell: of a job with deltas it has the merged value, too
    right = {"host": "h1", "published": len(WORDS), "different": 0, "differences": []}
    assert compare(single, "fcall-after-claim", tmp_path) == right | {"merged": None}
    assert compare(single, "delta-after-claim", tmp_path) == right | {"merged": len(WORDS)}
    wrong = compare(single, "pipeline-after-increments", tmp_path)
    assert wrong["different"] == len(WORDS)
    assert wrong["differences"] == [["published", "one", 20, 40], ["published", "three", 60, 120]]


@pytest.mark.parametrize(
    ("commit", "call", "twice"),
    [
        ("delta", "commit", 0),
        ("fcall", "commit_increments", 0),
        ("pipeline", "commit", WORDS.total()),  # all are sent again
        ("per-word", "commit", 0),  # only the end of the split is
        ("per-word", "increment", 2),  # the split is counted from its start
    ],
)
def test_a_redis_that_dies_before_a_split_ends(
    make_cluster: Callable[..., Cluster],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    commit: str,
    call: str,
    twice: int,
) -> None:
    # Given a job of one split, and a Redis that loses nothing of what it has answered
    cluster = make_cluster(nodes=1, replication="single")
    (node,) = cluster.nodes
    log = ("--appendonly", "yes", "--appendfsync", "always")
    node.kill_redis()
    node.start_redis(*log)
    cluster.load(node)
    cluster.spawn(node, "driver")
    spec = submit(cluster, tmp_path, "dies", commit)
    original = getattr(ResultStore, call)
    calls = 0

    # If it is killed when the worker is about to end the split, or to add the third word
    def kill_first(*args: Any, **kwargs: Any) -> Any:
        nonlocal calls
        calls += 1
        if calls == (3 if call == "increment" else 1):
            node.kill_redis()
            threading.Thread(target=node.start_redis, args=log).start()
        return original(*args, **kwargs)

    monkeypatch.setattr(ResultStore, call, kill_first)
    settings = config.load(node.config_path)
    crash = CrashPoints(node.folder / "none")
    with closing(ReplicaSet(settings, "worker")) as replicas:
        stepper = Stepper(settings, "h1/worker-0:1", replicas, crash, lambda: False)
        with closing(stepper):

            def settled() -> bool:
                stepper.step(spec)
                stepper.wait()
                return cluster.outcome(node, "dies") is not None

            eventually(settled, "the job ends")
    # Expect what the commit had added before to be there twice, and nothing else
    assert Counter(cluster.counts("dies")[0]).total() == WORDS.total() + twice


def test_a_redis_that_goes_back_in_time_takes_words_and_dots_along(
    make_cluster: Callable[..., Cluster], tmp_path: Path
) -> None:
    # Given a job of eleven splits for each variant
    cluster = make_cluster(nodes=1, replication="single")
    (node,) = cluster.nodes
    cluster.spawn(node, "driver")
    jobs = {commit: submit(cluster, tmp_path, commit, commit, 64) for commit in COMMITS}
    settings = config.load(node.config_path)
    crash = CrashPoints(node.folder / "none")
    with closing(ReplicaSet(settings, "worker")) as replicas:
        stepper = Stepper(settings, "h1/worker-0:1", replicas, crash, lambda: False)
        with closing(stepper):

            def commit_some(splits: int) -> None:
                for spec in jobs.values():
                    for _ in range(splits):
                        eventually(lambda s=spec: stepper.step(s), "a split is free")
                stepper.wait()

            # If some are committed before a checkpoint and some after it
            commit_some(4)
            cluster.client("h1").save()
            tops = [top(store(cluster, job), spec, 0)["words"] for job, spec in jobs.items()]
            found = [count(store(cluster, j), s, ["two", "no"])["words"] for j, s in jobs.items()]
            commit_some(3)
    # Expect the counts so far to be the same in all, and known to top and count
    assert tops == tops[:1] * 4
    assert found == [[("two", dict(tops[0])["two"]), ("no", 0)]] * 4
    assert 0 < dict(tops[0])["two"] < WORDS["two"]
    # If Redis is killed and comes back with the checkpoint
    node.kill_redis()
    node.start_redis()
    applied = [store(cluster, job).status(["h1"]).origins["h1"].applied for job in jobs]
    assert applied == [4] * 4
    for process in [work(cluster, job, index) for index, job in enumerate(jobs)]:
        process.join()
    # Expect the same sorted set of all, and exact
    ends = []
    for job, spec in jobs.items():
        cluster.wait(job)
        ends.append(store(cluster, job).published_top(0))
        with patch.object(top_groups, "PAGE_WORDS", 2):
            _, rows, groups = top_groups.top_groups(store(cluster, job), spec, 0)
            assert [(word, number) for number, words in groups for word in words] == ends[-1]
            assert rows == len(WORDS)
    assert ends == ends[:1] * 4
    assert dict(ends[0]) == WORDS


def test_counts_without_deltas_are_not_exported(single: Cluster, tmp_path: Path) -> None:
    # Given a job of each kind
    (replica,) = single.replicas().all
    specs = [
        JobSpec(f"export-{commit}", "/x", "whitespace", "strict", 1, 1, ("h1",), True, 1.0,
                commit=commit)
        for commit in ("delta", "fcall")
    ]  # fmt: skip
    replica.registry.register(specs)
    with pytest.raises(StateError, match=r"export-fcall .*started with --commit fcall"):
        export(replica, "export-fcall", tmp_path / "one")
    # Expect a file of all jobs to name those that it has not
    answer = export(replica, "", tmp_path / "all")
    assert "export-delta" in answer["jobs"]
    assert "export-fcall" in answer["without_deltas"]
    assert not set(answer["jobs"]) & set(answer["without_deltas"])
