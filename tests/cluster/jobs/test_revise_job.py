"""Revising a job from the controller: the order of revisions, and the reasons to refuse one."""

from functools import partial

import pytest

from faultline.cluster.counts import verify
from faultline.cluster.jobs import list_and_delete, revise_job
from faultline.cluster.jobs.job_lookup import JobError
from faultline.cluster.jobs.options.job_request import job_request
from tests.wc.stepping.controller import Command, stepped_inventory
from tests.wc.support.sample_job import change, submit_job
from wc.crdt import delta_archive

pytestmark = pytest.mark.cluster

#: The requests that make a revision. h1 owns the job.
STEPS = [("h1", "revise"), ("h2", "revise"), ("h1", "activate"), ("h2", "activate")]


@pytest.fixture
def job(stepped):
    """A finished job. Its files belong to h1, h2, h3, h1, h2 and h3."""
    job = submit_job(stepped, files=6)
    job.start()
    job.wait()
    return job


@pytest.fixture
def command(stepped, tmp_path):
    """A function that starts an operation on a controller that shares no lock with the others."""
    return lambda operation: Command(stepped_inventory(tmp_path), stepped, operation)


def retraction(*paths, warn=print):
    """Delete these files, and return the operation that retracts them."""
    for path in paths:
        path.unlink(missing_ok=True)
    return partial(revise_job.retract, name="job", pattern="\n".join(map(str, paths)), warn=warn)


def update(controller):
    request = job_request(controller.inventory, [], name="job", update=True)
    return revise_job.update(controller, request, print)


@pytest.mark.parametrize("step", STEPS, ids="-".join)
def test_a_retraction_that_is_overtaken_plans_again(job, command, step):
    slow = command(retraction(*job.paths[:2]))
    slow.run_to(*step)
    assert command(retraction(*job.paths[3:5])).finish().changes.retracted == 2
    assert isinstance(slow.finish(), revise_job.RevisedJob)
    job.wait_and_verify()


def test_a_prepared_revision_cannot_be_activated_once_a_later_one_is_prepared(job, command):
    commands = [command(retraction(path)) for path in (job.paths[0], job.paths[3])]
    for started in commands:
        started.run_to("h1", "activate")
    assert [started.finish().changes.retracted for started in commands] == [1, 1]
    job.wait_and_verify()


@pytest.mark.parametrize("step", STEPS[::3], ids="-".join)
def test_two_updates_count_a_new_file_once(job, command, step):
    for name in "ab":
        (job.inputs / f"{name}.txt").write_text(name)
    slow = command(update)
    slow.run_to(*step)
    (job.inputs / "large.txt").write_text("this file moves the new files to other hosts")
    command(update).finish()
    assert isinstance(slow.finish(), revise_job.RevisedJob)
    job.wait_and_verify()


def test_the_drivers_finish_a_revision_that_was_interrupted_after_its_commit(job, command):
    command(retraction(*job.paths[:3])).run_to("h2", "activate")
    job.wait("h1")
    job.wait_and_verify()


def test_a_job_is_not_valid_while_its_hosts_disagree_about_a_revision(
    job, command, controller, monkeypatch
):
    monkeypatch.setattr(verify, "CONVERGENCE_TIMEOUT", 0)
    for process in job.cluster.processes:
        process.pause()
    command(retraction(job.paths[1])).run_to("h2", "activate")

    answer = verify.verify_job(controller, "job", limit=1, report=print)
    assert answer["verdict"] == "unknown"
    assert "has not finished" in answer["reason"]


@pytest.mark.parametrize("step", STEPS[2:], ids="-".join)
def test_an_interrupted_retraction_can_be_repeated(job, command, step):
    command(retraction(*job.paths[:3])).run_to(*step)
    warnings = []
    repeated = command(retraction(*job.paths[:3], warn=warnings.append)).finish()

    was_committed = step == ("h2", "activate")
    assert repeated.changes.retracted == (0 if was_committed else 3)
    assert ("already been retracted" in "".join(warnings)) == was_committed
    job.wait_and_verify()


def test_a_retracted_file_name_does_not_turn_into_a_glob(stepped, command):
    job = submit_job(stepped, files={"a[1].txt": b"gone", "a1.txt": b"kept"})
    job.start()
    for _ in range(2):
        command(retraction(job.inputs / "a[1].txt")).finish()
    job.wait_and_verify()


def test_a_retraction_plans_again_if_the_owner_is_replaced(job, command):
    slow = command(retraction(*job.paths[:2]))
    slow.run_to("h1", "activate")
    job.cluster.replace_host("h1")
    job.cluster.driver("h1")
    job.wait()
    assert slow.finish().changes.retracted == 2
    job.wait_and_verify()


@pytest.mark.parametrize("step", [("h1", "files"), *STEPS[::3]], ids="-".join)
def test_a_retraction_says_so_if_the_job_is_deleted(job, command, controller, step):
    slow = command(retraction(job.paths[0]))
    slow.run_to(*step)
    list_and_delete.delete(controller, list_and_delete.list_jobs(controller), ["job"])
    assert "Job job was deleted" in str(slow.finish())


def test_a_replaced_host_does_not_reuse_the_splits_of_a_revision_that_it_has_lost(job, command):
    cluster = job.cluster
    first, second = job.inputs / "first.txt", job.inputs / "second.txt"
    old_copy = cluster.client("h2").hgetall(job.keys.files)
    first.write_text("first")
    job.revise(h1=change(add=[first]))
    job.wait()

    # Only h3 has h1's new manifest, and the host that replaces h1 cannot reach it.
    for process in cluster.processes:
        process.kill()
    cluster.client("h2").hset(job.keys.files, mapping=old_copy)
    cluster.replace_host("h1")
    cluster.network.partition("h3")
    driver = cluster.driver("h1")
    job.wait_until(job.folder("h1").is_active, "h1 restores the job")
    driver.kill()

    second.write_text("second")
    assert "h3 may have a newer one" in str(command(update).finish())
    cluster.network.heal()
    assert "fab read-repair" in str(command(update).finish())

    job.start()
    job.wait_until(lambda: str(first) in job.files("h1"), "h1 has the new manifest")
    assert command(update).finish().changes.new == 1
    job.wait_and_verify()


def remove_archives(job, hosts):
    job.wait_until_compacted()
    for process in job.cluster.processes:
        process.kill()
    for host in hosts:
        (job.folder(host).path / delta_archive.NAME).unlink()


def test_a_retraction_can_combine_the_archives_of_several_hosts(job, controller):
    remove_archives(job, ["h1"])
    assert retraction(*job.paths[:3])(controller).changes.retracted_splits == 3


def test_a_retraction_is_refused_if_a_split_is_in_no_archive(job, controller):
    remove_archives(job, job.spec.origins)
    with pytest.raises(JobError, match=r"1 compacted split.*--replace --name job --input"):
        retraction(job.paths[0])(controller)
    assert job.folder("h1").revisions().active == 0


def test_a_retraction_is_refused_if_the_job_does_not_store_per_split_counts(stepped, controller):
    job = submit_job(stepped, commit="fcall")
    with pytest.raises(JobError, match=r"retract 1 file .* --commit fcall .* --commit fcall`\.$"):
        retraction(job.paths[0])(controller)
    assert job.folder("h1").revisions() == (0, 0)


def last_change(controller):
    return list_and_delete.last_change(list_and_delete.list_jobs(controller).states["job"])


def test_a_job_is_as_old_as_the_last_change_to_its_counts(stepped, controller):
    job = submit_job(stepped, files=4)
    job.paths[0].rename(stepped.folder / "away")
    job.start()
    job.wait()

    def is_fresh_after(action):
        stepped.clock.advance(3600)
        before = stepped.now()
        action()
        job.wait_until_reopened("h1")
        job.wait()
        return last_change(controller) >= before

    (stepped.folder / "away").rename(job.paths[0])
    assert is_fresh_after(lambda: job.ask("h1", "retry-dead"))
    assert is_fresh_after(lambda: job.revise(h1=change(retract=[job.paths[0]])))


def test_an_update_that_changes_nothing_makes_a_job_younger(job, command, controller):
    job.cluster.clock.advance(3600)
    before = job.cluster.now()
    assert command(update).finish().changes.is_empty
    assert last_change(controller) > before - 1


def test_publishing_a_job_again_does_not_make_it_younger(job, controller):
    changed = last_change(controller)
    job.cluster.clock.advance(3600)
    job.cluster.client("h1").flushall()
    job.wait_until_reopened("h1")
    job.wait()
    assert last_change(controller) == changed
