"""Races in which a replica changes between two round trips of another operation."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.wc.support.cluster import Cluster
from tests.wc.support.lockstep import Lockstep
from tests.wc.support.steps import Died
from tests.wc.support.texts import write_files
from tests.wc.support.twin import NAMES, dots
from wc import hold_points
from wc.crdt.pn_counter import Dot
from wc.driver.progress_report import ProgressReport
from wc.jobs.job_folder import JobFolder

pytestmark = pytest.mark.cluster


def splits(first: int, last: int) -> list[Dot]:
    return dots("h1", range(first, last + 1))


@pytest.fixture
def job(servers: Cluster, tmp_path: Path) -> Iterator[Lockstep]:
    made = Lockstep(servers, tmp_path)
    yield made
    made.close()


def test_a_view_counts_each_split_once_if_compaction_runs_during_a_refresh(job: Lockstep) -> None:
    job.apply(NAMES, splits(1, 10))
    job.compact("h1")
    job.apply(NAMES, splits(11, 20))
    twin = job.twins["h1"]

    # The driver extends the base, and crashes before it deletes the compacted deltas.
    def compact_and_crash() -> None:
        steps = job.driver("h1").steps
        with steps.interrupted(0, steps.die, "wc_trim"), pytest.raises(Died):
            job.try_compact("h1")
        assert twin.read().memory.through["h1"] == 20

    # The compaction runs after the view has read the bitmaps, but before it reads the base.
    with twin.steps.interrupted(1, compact_and_crash) as steps:
        twin.view.refresh(twin.store)
    assert steps.happened
    assert dict(twin.view.tally.items()) == twin.model.counts.value()


def test_a_view_stays_correct_if_a_retraction_is_compacted_during_a_refresh(
    job: Lockstep,
) -> None:
    job.apply(NAMES, splits(1, 10))
    job.compact("h1")
    twin = job.twins["h1"]
    twin.watch()
    job.retract(NAMES, splits(4, 4), splits(4, 4))

    # Compaction runs after the view has seen the retraction, but before it fetches the counts.
    with twin.steps.interrupted(1, lambda: job.compact("h1")) as steps:
        twin.view.refresh(twin.store)
    assert steps.happened
    assert dict(twin.view.tally.items()) == twin.model.counts.value()


@pytest.mark.parametrize("at", range(2, 8))
def test_a_rollback_during_compaction_leaves_a_complete_base(job: Lockstep, at: int) -> None:
    """After ``at`` round trips, the replica rolls back to a base that covers fewer splits."""
    job.apply(NAMES, splits(1, 5))
    job.compact("h1")
    job.apply(["h1"], splits(6, 15))
    job.twins["h1"].checkpoint()
    job.apply(NAMES, splits(6, 10))
    job.compact("h1")
    job.apply(NAMES, splits(11, 15))
    driver = job.driver("h1")
    with driver.steps.interrupted(at, job.twins["h1"].crash) as steps:
        job.try_compact("h1")
    assert steps.happened
    job.absorb(job.twins["h2"].model.counts)
    job.converge()


def test_concurrent_repairs_do_not_mix_up_different_bases(job: Lockstep) -> None:
    job.apply(NAMES, splits(1, 5))
    job.compact("h1")
    job.apply(NAMES, splits(6, 10))
    job.compact("h2")
    job.twins["h3"].wipe()
    one, two = job.driver("h1"), job.driver("h2")

    # Just before h1 installs its base on h3, h2 uploads a larger base and then crashes.
    def second() -> None:
        with two.steps.interrupted(0, two.steps.die, "wc_rebase") as steps:
            job.try_repair("h2", ["h2"], ["h3"])
        assert steps.happened

    with one.steps.interrupted(0, second, "wc_rebase") as steps:
        job.try_repair("h1", ["h1"], ["h3"])
    assert steps.happened
    job.absorb(job.twins["h1"].model.counts, ["h3"])
    job.converge()


def test_a_split_is_published_even_if_it_arrives_after_the_driver_has_read_the_status(
    stepped, tmp_path, monkeypatch
):
    write = ProgressReport.write

    def write_and_hold(report, **changes):
        write(report, **changes)
        hold_points.at("after-progress")

    monkeypatch.setattr(ProgressReport, "write", write_and_hold)
    expected = write_files(tmp_path / "in", files=2, repeat=3)
    stepped.submit("job", f"{tmp_path}/in/*.txt")
    driver = stepped.driver("h1")
    driver.turn()
    stepped.worker("h1").drain()

    # The driver has seen only its own split, and is about to compare the replicas.
    driver.run_to("after-progress")
    stepped.driver("h2")
    stepped.driver("h3")
    stepped.wait_until(
        lambda: all(s.settled for s in stepped.statuses("job")), "the job is settled"
    )
    driver.resume()

    outcome, status = stepped.wait("job")[0], stepped.statuses("job")[0]
    assert outcome.state == status.published == status.digest
    assert stepped.counts("job") == [expected] * 3
    assert stepped.node("h1").log().count("job: published") == 1


def test_a_job_finishes_only_once_if_redis_dies_right_after_the_outcome_is_written(
    stepped, tmp_path, monkeypatch
):
    """A second outcome would overwrite the time at which the job finished."""
    node, write = stepped.node("h1"), JobFolder.write_outcome

    def write_and_kill(folder, outcome):
        write(folder, outcome)
        if folder.path.is_relative_to(node.folder):
            node.kill_redis()

    monkeypatch.setattr(JobFolder, "write_outcome", write_and_kill)
    write_files(tmp_path / "in", files=1, repeat=3)
    stepped.start()
    stepped.submit("job", f"{tmp_path}/in/*.txt")
    outcome = stepped.wait_until(lambda: stepped.outcome(node, "job"), "the job finishes on h1")
    assert "job: finished" in node.log()
    stepped.run(1)
    assert stepped.outcome(node, "job") == outcome
