"""What the commands say about real replicas agrees with a few lines of set arithmetic."""

import random
from itertools import permutations

import pytest

from faultline.cluster.jobs.list_and_delete import list_jobs
from faultline.cluster.jobs.progress.explanations import other_differing_jobs
from faultline.cluster.jobs.progress.job_queries import ask, job_state
from faultline.cluster.replicas.read_repair_command import repair_replicas
from faultline.cluster.replicas.repair_report import repair_lines
from tests.wc.support.replicated_job import packed
from tests.wc.support.texts import write_files
from wc.backends.redis.job_registry import JobRegistry
from wc.backends.redis.result_store import ResultStore
from wc.jobs.job_folder import JobFolder
from wc.jobs.manifests.schedule import Schedule
from wc.jobs.spec import JobSpec, Stream

pytestmark = pytest.mark.cluster

HOSTS = ("h1", "h2", "h3")
ORIGINS = ("h1", "h2")
PER_ORIGIN = 6
SPLITS = [(origin, seq) for origin in ORIGINS for seq in range(1, PER_ORIGIN + 1)]


def store_job(stepped, name, applied, retracted=None, created=1.0):
    """Register a job, and give each replica these sets of (origin, seq) pairs."""
    spec = JobSpec(name, "/x", "whitespace", "strict", 1, 1, ORIGINS, True, created)
    for host in HOSTS:
        JobRegistry(stepped.client(host)).open(spec)
        store = ResultStore(stepped.client(host), name)
        for origin in ORIGINS:
            store.seal(origin, 0, PER_ORIGIN, 0)
        for origin, seq in applied[host]:
            store.apply(origin, [(seq, packed(seq))])
        for origin, seq in retracted[host] if retracted else ():
            store.retract(origin, [(seq, b"")])


def random_sets(rng, chance):
    return {host: {split for split in SPLITS if rng.random() < chance} for host in HOSTS}


def lacking(sets, hosts):
    union = set().union(*(sets[host] for host in hosts))
    return {host: len(union - sets[host]) for host in hosts}


def state(controller, name):
    return job_state(name, ask(controller, name))


def report(controller, job="", sources=(), targets=(), *, check=False):
    repair = repair_replicas(controller, job, sources, targets, check=check)
    return repair, "\n".join(repair_lines(repair, check=check))


def test_every_figure_is_right_for_random_states_and_partitions(stepped, controller):
    for seed in range(25):
        rng = random.Random(seed)
        applied = random_sets(rng, rng.choice([0.3, 0.6, 1.0]))
        retracted = random_sets(rng, rng.choice([0.0, 0.1]))
        name = f"job-{seed}"
        store_job(stepped, name, applied, retracted)

        # A host that cannot reach its own Redis looks just like one whose Redis is down.
        down = rng.sample(HOSTS, rng.choice([0, 0, 1]))
        stepped.network.heal()
        stepped.network.cut(HOSTS, down)
        for source, server in rng.sample(list(permutations(HOSTS, 2)), rng.randint(0, 6)):
            stepped.network.cut([source], [server])

        read = [host for host in HOSTS if host not in down]
        all_applied = set().union(*(applied[host] for host in read))
        all_retracted = set().union(*(retracted[host] for host in read))
        splits = lacking(applied, read)
        retractions = lacking(retracted, read)
        missing = sum(splits.values()) + sum(retractions.values())

        job = state(controller, name)
        assert list(job.comparison.unread) == down, seed
        assert job.applied == len(all_applied - all_retracted), seed
        for host, gap in job.comparison.missing.items():
            assert (len(gap.applied), len(gap.retracted)) == (splits[host], retractions[host]), seed

        checked, text = report(controller, name, check=True)
        assert (checked["compared"], checked["missing"]) == (len(all_applied), missing), seed
        assert checked["uncounted"] == len(set(SPLITS) - all_applied - all_retracted), seed
        assert list(checked["unread"]) == down, seed
        assert ("The replicas differ." in text) == (missing > 0), seed

        repaired, _ = report(controller, name)
        left = sum(state(controller, name).comparison.missing_counts.values())
        assert (repaired["missing"], repaired["left"]) == (missing, left), seed
        assert repaired["copied"] == missing - left, seed


def test_identical_replicas_are_not_said_to_differ_because_a_third_is_down(stepped, controller):
    store_job(stepped, "job", dict.fromkeys(HOSTS, SPLITS))
    stepped.node("h3").kill_redis()
    repair, text = report(controller, "job", ["h1"], ["h2"])
    assert (repair["agreed"], repair["converged"]) == (True, False)
    assert "The replicas on h1 and h2 are identical.\nh3 could not be read" in text
    assert "differ" not in text
    assert "before" not in text  # nothing was copied, so the table is only shown once


def test_every_job_whose_replicas_differ_is_reported(stepped, controller):
    differing = [f"old-{number}" for number in range(5)]
    for name in differing:
        store_job(stepped, name, {"h1": SPLITS, "h2": SPLITS, "h3": SPLITS[1:]})
    store_job(stepped, "latest", dict.fromkeys(HOSTS, SPLITS), created=2.0)
    assert other_differing_jobs(state(controller, "latest")) == differing

    stepped.network.partition("h3")  # no host can see a difference on its own side
    repair, text = report(controller, check=True)
    assert sorted(repair["before"]) == differing
    assert "Not shown: 1 other job in which nothing differed." in text
    assert "6 jobs in total: compared 72 splits" in text

    stepped.network.heal()
    report(controller)
    assert other_differing_jobs(state(controller, "latest")) == []


def test_a_stream_is_listed_with_the_files_that_it_has_counted(stepped, controller, tmp_path):
    write_files(tmp_path / "in", files=3, repeat=3)
    stream = Stream(Schedule(stepped.now(), seconds=600.0, rate=3.0, loop=True))
    stepped.submit("job", f"{tmp_path}/in/*.txt", stream=stream)
    stepped.start()
    stepped.run(3, tick=0.5)

    (listed,) = list_jobs(controller).jobs
    assert 0 < listed["files"] < 30
    assert listed["headline"].startswith("streaming for ")


def test_the_old_number_of_words_is_not_listed_during_a_retraction(stepped, controller, tmp_path):
    write_files(tmp_path / "in", files=3, repeat=3)
    stepped.submit("job", f"{tmp_path}/in/*.txt")
    stepped.start()
    stepped.wait("job")
    assert list_jobs(controller).jobs[0]["words"]

    for host in HOSTS:  # The drivers do not run, so the replicas keep the old counts.
        folder = JobFolder(stepped.node(host).folder / "jobs/job")
        manifest = folder.manifest()
        retracted = [manifest.split(1).path] if host == "h1" else []
        folder.prepare_revision(manifest.revise(1, retracted, []), folder.revisions())
        folder.activate_revision(1)
    (listed,) = list_jobs(controller).jobs
    assert (listed["files"], listed["words"]) == (2, None)


def test_takeovers_are_remembered_when_redis_loses_its_data(stepped, controller, tmp_path):
    write_files(tmp_path / "in", files=1, repeat=3)
    stepped.submit("job", f"{tmp_path}/in/*.txt")
    driver, *_ = stepped.drivers()
    slow, fast = stepped.worker("h1"), stepped.worker("h2")
    driver.turn()
    slow.count()
    stepped.clock.advance(stepped.options["lease_seconds"])
    fast.drain()
    stepped.wait("job")

    stepped.client("h1").flushall()
    stepped.repair_daemon("h1").run()
    stepped.wait_until(lambda: state(controller, "job").complete, "h1 has the job again")
    assert stepped.wait("job")[0].stats["takeovers"] == 1
    assert state(controller, "job").stats["takeovers"] == 1
    assert state(controller, "job").stats["duplicates"] == 0  # results always have this key
