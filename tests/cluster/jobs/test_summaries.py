"""The sentences about a job, a run or a checkpoint agree with the figures beside them."""

import random
from types import SimpleNamespace

import pytest

from faultline.cluster.jobs.progress.final_counts import why_incomplete
from faultline.cluster.jobs.progress.job_progress import ProgressLine, from_drivers, progress_notes
from faultline.cluster.jobs.progress.job_results import figures, summary_lines
from faultline.cluster.replicas.checkpoint import meaning
from faultline.cluster.runs.host_measurements import RunData
from faultline_common.wording import plural
from wc.jobs.spec import JobSpec
from wc.protocol.job_progress import HostProgress, Outcome

HOSTS = ("h1", "h2", "h3")
SPEC = JobSpec("books", "/in/*", "whitespace", "strict", 1, 1, HOSTS, True, 100.0)


def random_progress(rng: random.Random, host: str) -> HostProgress:
    phase = rng.choice(["done", "done", "done", "unreachable", "counting", "publishing"])
    splits = rng.randint(1, 4)
    dead = int(rng.random() < 0.2)
    applied = rng.randint(0, splits - dead) if phase == "counting" else splits - dead
    progress = HostProgress(phase=phase, splits=splits, bytes=splits, applied=applied, dead=dead)
    if phase == "done":
        failed = {f"{host}/1": {"error": "unreadable"}} if dead else {}
        stats = {"takeovers": rng.randint(0, 2)}
        progress.outcome = Outcome(counted=101.0, ended=102.0, dead=failed, stats=stats)
    return progress


def test_no_sentence_about_a_job_contradicts_its_hosts():
    rng = random.Random(168)
    for _ in range(300):
        rows = {host: random_progress(rng, host) for host in HOSTS}
        job = from_drivers(SPEC, rows)
        settled = sum(row.applied + row.dead for row in rows.values())
        splits = sum(row.splits for row in rows.values())
        assert ProgressLine().of(job).startswith(f"{job.state}: {settled}/{splits} splits")

        silent = [host for host, row in rows.items() if row.phase == "unreachable"]
        assert [note.split()[0] for note in progress_notes(job)] == silent
        if not job.ended:
            continue

        summary = "\n".join(summary_lines(SPEC, job))
        has_failed = any(row.dead for row in rows.values())
        state = "incomplete" if has_failed else "complete"
        assert summary.startswith(f"job books: {state}, {splits} splits")
        assert ("failed" in why_incomplete("books", job)) == has_failed
        assert ("failed" in summary) == has_failed
        assert ("unavailable" in summary) == bool(silent)

        takeovers = sum(row.outcome.stats["takeovers"] for row in rows.values() if row.outcome)
        assert figures(SPEC, job)["stats"].get("takeovers", 0) == takeovers
        assert (f"{plural(takeovers, 'split')} taken over" in summary) == bool(takeovers)


@pytest.mark.parametrize(
    ("ended", "text"),
    [(None, "stopped"), (1.0, "stopped"), (2.0, "stopped (ended)"), (9.0, "stopped")],
)
def test_a_fault_on_a_worker_is_marked_if_it_has_ended(ended, text):
    fault = {"target": "worker-0", "text": "stopped", "began": 1.0, "ended": ended}
    run = RunData(5.0, {}, {}, {"h1": SimpleNamespace(faults=[fault])})
    assert run.faults("h1", "worker-0") == [text]


@pytest.mark.parametrize(
    ("saved_on", "text"),
    [
        (HOSTS, "If Redis is killed now"),
        (["h1", "h3"], "If Redis on h1 and h3 is killed now"),
        ([], "No checkpoint was saved."),
    ],
)
def test_a_checkpoint_only_protects_the_hosts_that_saved_it(saved_on, text):
    inventory = SimpleNamespace(
        replicas=[SimpleNamespace(name=host) for host in HOSTS],
        redis=SimpleNamespace(durability="checkpoint"),
    )
    assert meaning(inventory, saved_on).startswith(text)
