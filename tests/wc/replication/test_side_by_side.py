"""All numbers in one report must describe the same splits, even while workers are committing."""

from __future__ import annotations

import itertools
from collections import Counter

import pytest

from faultline.cluster.replicas.repair_report import repair_lines
from tests.wc.support.steps import SteppedReplicas
from wc.backends.backend_types import Commit
from wc.backends.redis.result_store import ResultStore
from wc.counts import delta
from wc.crdt.merged_view import UnreadableCounts, View
from wc.crdt.repair_figures import compare
from wc.host import config
from wc.jobs.spec import JobSpec
from wc.queries import host_status
from wc.queries.word_counts import count, top, top_groups
from wc.replication import word_count
from wc.replication.repair_jobs import repair_jobs

pytestmark = pytest.mark.cluster

HOSTS = ("h1", "h2", "h3")
#: How often "the" occurs in each split. The tests use it to check a word count against the number
#: of splits.
PER_SPLIT = 7
MOMENTS = ("dots_before", "dots_after")
SPLIT = delta.pack({"the": PER_SPLIT, "end": 1})
_numbers = itertools.count()


class Job:
    """A job whose splits are committed by the test. ``replicas`` is h1's set of connections."""

    def __init__(self, servers, commit="delta"):
        name = f"side-{next(_numbers)}"
        self.spec = JobSpec(
            name, "/*", "whitespace", "strict", 9, 1, HOSTS, True, 1.0, commit=commit
        )
        self.stores = {host: ResultStore(servers.client(host), name) for host in HOSTS}
        self.replicas = SteppedReplicas(servers, "h1")
        self.replicas.ask_all(lambda replica: replica.registry.register([self.spec]))
        self.store = self.replicas.by_name["h1"].job(name)
        self._seqs = Counter()

    def commit(self, origin, hosts=HOSTS):
        self._seqs[origin] += 1
        for host in hosts:
            store = self.stores[host]
            write = store.commit if self.spec.has_deltas else store.commit_increments
            write(origin, [Commit(self._seqs[origin], "", SPLIT)], settle=False)

    def keep_committing(self):
        """Commit a split to all replicas before each of the command's round trips."""
        self.replicas.steps.before = lambda *_: self.commit("h2")

    def repair(self, *, check=False):
        answer = repair_jobs(self.replicas, self.spec.name, check=check)
        return answer, repair_lines(answer, check=check)


@pytest.fixture
def make_job(servers):
    jobs = []

    def make(**options):
        jobs.append(job := Job(servers, **options))
        job.commit("h1")
        return job

    yield make
    for job in jobs:
        job.replicas.close()


def rows(answer, moment):
    (by_replica,) = answer[moment].values()
    assert set(by_replica) == set(HOSTS)
    return list(by_replica.values())


@pytest.mark.parametrize("check", [False, True])
def test_each_row_of_the_report_has_a_word_count_that_matches_its_splits(make_job, check):
    job = make_job()
    job.commit("h3", ["h3"])
    job.keep_committing()
    answer, _ = job.repair(check=check)
    for row in rows(answer, "before") + rows(answer, "after"):
        assert row["count"] == PER_SPLIT * row["splits"]


@pytest.mark.parametrize("check", [False, True])
def test_replicas_are_reported_as_identical_despite_constant_commits(make_job, check):
    job = make_job()
    job.keep_committing()
    answer, lines = job.repair(check=check)
    first, *others = rows(answer, "after")
    assert others == [first, first]
    assert (answer["converged"], answer["left"], answer["newer"]) == (True, 0, 2)
    assert lines[-1].startswith("All replicas are identical, apart from 2 splits")
    if check:
        assert answer["missing"] == 0


def test_the_report_says_how_many_splits_were_counted_during_the_repair(make_job):
    job = make_job()
    job.commit("h3", ["h3"])
    job.keep_committing()
    answer, lines = job.repair()
    before, after = (len(compare([answer], m, job.spec.name).union) for m in MOMENTS)
    assert f'"after" includes {after - before} splits counted during the repair.' in lines


def test_new_commits_do_not_hide_a_missing_split(make_job):
    job = make_job()
    job.commit("h3", ["h1", "h2"])
    job.keep_committing()
    answer, lines = job.repair(check=True)
    assert (answer["converged"], answer["newer"]) == (False, 0)
    assert lines[-1] == "The replicas differ."


def test_new_commits_do_not_hide_a_disputed_split(make_job):
    job = make_job()
    for host, store in job.stores.items():
        store.apply("h3", [(1, delta.pack({host: 1}))])
    job.keep_committing()
    answer, _ = job.repair()
    assert (answer["converged"], answer["disputed"]) == (False, [f"{job.spec.name} h3/1"])


def test_replicas_are_reported_as_different_if_only_their_counts_differ(make_job):
    job = make_job(commit="fcall")
    job.stores["h2"].increment([("the", 1)])
    answer, lines = job.repair()
    assert not answer["converged"]
    assert "same splits, but their published counts differ" in lines[-1]


@pytest.mark.parametrize("commit", ["delta", "fcall"])
def test_word_queries_report_how_many_splits_their_results_cover(make_job, commit):
    job = make_job(commit=commit)
    job.keep_committing()
    state, _, groups = top_groups(job.store, job.spec, 1)
    exported = state | {"words": [(words[0], number) for number, words in groups]}
    for answer in (top(job.store, job.spec, 1), count(job.store, job.spec, ["the"]), exported):
        assert answer["words"] == [("the", PER_SPLIT * answer["applied"])]


def test_word_queries_fail_if_counts_are_missing_from_the_replica(make_job, servers):
    job = make_job()
    job.commit("h1")
    servers.client("h1").hdel(job.store.keys.deltas("h1"), "1")
    with pytest.raises(UnreadableCounts, match="read-repair"):
        top(job.store, job.spec, 1)
    with pytest.raises(UnreadableCounts, match="read-repair"):
        count(job.store, job.spec, ["the"])


def test_a_view_can_show_an_earlier_state_unless_later_splits_have_been_compacted(make_job):
    job = make_job()
    job.commit("h1")
    dots = job.store.read(HOSTS).dots

    def compact(through):
        base = delta.pack({"the": PER_SPLIT * through, "end": through})
        job.store.rebase("h1", base, through, b"", job.store.digest("h1")[1])
        job.store.trim("h1", range(1, through + 1))

    compact(2)
    view = View(HOSTS)
    assert view.refresh_to(job.store, dots)
    assert view.tally.get("the") == 2 * PER_SPLIT
    job.commit("h1")
    compact(3)
    assert not View(HOSTS).refresh_to(job.store, dots)


def test_a_replica_reports_its_splits_even_if_it_is_out_of_memory(make_job, servers):
    job, client = make_job(), servers.client("h1")
    host = config.load(servers.node("h1").config_path)
    client.config_set("maxmemory", 1)
    try:
        state = host_status.status(host, job.replicas.by_name["h1"], job.spec.name)
    finally:
        client.config_set("maxmemory", 0)
    assert state.refuses.startswith("OOM")
    assert state.job.origins["h1"].applied == 1


def test_the_report_draws_the_holes_and_says_where_each_copy_came_from(make_job):
    job = make_job()
    job.commit("h1", ["h2"])
    job.commit("h3", ["h3"])
    job.stores["h3"].retract("h1", [(1, b"")])
    _, lines = job.repair()
    pictures = [line.split()[-2:] for line in lines[1:7]]
    assert pictures == [["!_", "_"], ["!#", "_"], ["x_", "#"], *[["x#", "#"]] * 3]
    assert (
        "Copied 2 splits or retractions from h3 to each of h1 and h2, and 1 from h2 to each of h1"
        " and h3."
    ) in lines


def test_a_paced_count_is_unknown_until_it_covers_every_split_of_the_reading(make_job, monkeypatch):
    monkeypatch.setattr(word_count, "STEP_SPLITS", 2 * len(HOSTS))
    job, counter = make_job(), word_count.WordCount("the", is_paced=True)
    for _ in range(4):
        job.commit("h1")
    reading = job.store.read(HOSTS)
    job.keep_committing()
    counts = [counter.of(job.store, job.spec, reading) for _ in range(3)]
    assert counts == [None, None, 5 * PER_SPLIT]

    job.stores["h1"].retract("h1", [(2, b"")])
    job.replicas.steps.before = lambda *_: None
    while (found := counter.of(job.store, job.spec, reading := job.store.read(HOSTS))) is None:
        pass
    assert found == PER_SPLIT * (reading.status.applied - 1)
