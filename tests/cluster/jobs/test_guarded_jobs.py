"""`--replace` and `--update` keep a job's counts unless the user meant to lose them."""

import shutil
from collections import Counter
from contextlib import nullcontext

import pytest

from faultline.cluster.jobs import job_lookup, revise_job, start_job
from faultline.cluster.jobs.options.job_request import JobRequest, job_request
from faultline.cluster.wc_client.job_hosts import HostError
from faultline_common.reporting.exit_codes import CommandError
from faultline_common.reporting.result import Listener
from wc.inputs import json_check

pytestmark = pytest.mark.cluster

COUNTS = Counter(one=1, two=1, three=1)


@pytest.fixture
def inputs(tmp_path):
    for name in ("a/one", "a/two", "b/three"):
        path = tmp_path / "in" / f"{name}.txt"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(path.stem)
    return tmp_path / "in"


@pytest.fixture
def recount(stepped, controller, inputs, monkeypatch):
    """A function that runs `start-job --replace --name job`, and returns the new counts."""
    monkeypatch.setattr(start_job, "JobHosts", lambda _: nullcontext(controller))
    stepped.start()

    def run(*globs, column=None, shared=True, **flags):
        patterns = [f"{inputs}/{glob}" for glob in globs]
        options = {"column": column} if column else {}
        request = job_request(controller.inventory, patterns, name="job", **options)
        monkeypatch.setattr(JobRequest, "shared", shared)  # local hosts do not accept --local
        start_job.start_job(
            controller.inventory, request, Listener(), top=0, wait=False, from_scratch=True, **flags
        )
        return final_counts(controller)

    return run


def final_counts(controller):
    job = job_lookup.require(controller, "job").name
    controller.stepped.wait(job)
    return controller.stepped.counts(job)[0]


def update(controller, **flags):
    request = job_request(controller.inventory, [], name="job", update=True)
    revise_job.update(controller, request, print, **flags)
    return final_counts(controller)


def fail_request(monkeypatch, controller, host_name, command, error):
    run = controller._run

    def run_or_fail(host, request):
        if (host.name, request.command) == (host_name, command):
            raise error
        return run(host, request)

    monkeypatch.setattr(controller, "_run", run_or_fail)


@pytest.mark.parametrize(
    ("host", "command", "error"),
    [
        ("h2", "prepare", HostError("h2", "The host is down.")),
        ("h1", "prepare", HostError("h1", "No space left on device.")),
        ("h3", "activate", HostError("h3", "The host is down.")),
        ("h3", "activate", KeyboardInterrupt()),
    ],
)
def test_the_old_job_stays_if_its_replacement_cannot_start(
    controller, recount, monkeypatch, host, command, error
):
    recount("*/*")
    with monkeypatch.context() as patch:
        fail_request(patch, controller, host, command, error)
        with pytest.raises(type(error)):
            recount("b/*")
    assert job_lookup.list_names(controller).jobs == ["job"]
    assert final_counts(controller) == COUNTS

    assert recount("b/*") == {"three": 1}
    assert len(job_lookup.list_names(controller).jobs) == 1


def test_a_replacement_needs_force_if_planning_cannot_find_its_field(
    controller, recount, inputs, monkeypatch
):
    recount("*/*")
    monkeypatch.setattr(json_check, "SEARCHED_BYTES", 0)
    (inputs / "rows.jsonl").write_text('{"text": "early"}\n' * 9000 + '{"rare": "late"}\n')
    with pytest.raises(CommandError, match=r"'rare'.*--force"):
        recount("rows.jsonl", column="rare")
    assert final_counts(controller) == COUNTS
    assert recount("rows.jsonl", column="rare", force=True) == {"late": 1}


def test_a_replacement_is_refused_if_the_hosts_have_lost_their_own_files(recount, inputs):
    recount("a/*", "b/*", shared=False)
    shutil.rmtree(inputs / "a")
    with pytest.raises(CommandError, match=f"{inputs}/a/ on h1.*--force"):
        recount("a/*", "b/*", shared=False)
    assert recount("b/*", shared=False) == {"three": 3}


@pytest.mark.parametrize("globs", [["a/*"], ["a/*", "b/*"], ["**/*.txt"], ["a/one.txt", "b/*"]])
def test_an_update_needs_force_if_a_directory_is_missing_or_empty(
    controller, recount, inputs, globs
):
    before = recount(*globs)
    refusal = f"{inputs}/a/ are missing.*--force"
    shutil.rmtree(inputs / "a")
    with pytest.raises(CommandError, match=refusal):
        update(controller)
    (inputs / "a").mkdir()
    with pytest.raises(CommandError, match=refusal):
        update(controller)
    assert final_counts(controller) == before
    assert update(controller, force=True).keys() == before.keys() - {"one", "two"}


def test_an_update_is_not_fooled_by_a_stray_file_in_a_mount_point(controller, recount, inputs):
    recount("b/*")
    (inputs / "b/three.txt").unlink()
    (inputs / "b/stray.txt").write_text("a stray file")
    with pytest.raises(CommandError, match="--force"):
        update(controller)


def test_an_update_needs_no_force_if_the_files_were_only_moved(controller, recount, inputs):
    recount("*/*")
    (inputs / "a").rename(inputs / "moved")
    (inputs / "b/three.txt").rename(inputs / "b/renamed.txt")
    assert update(controller) == COUNTS


def test_an_update_needs_no_force_for_deleted_and_changed_files(controller, recount, inputs):
    recount("*/*")
    (inputs / "a/one.txt").unlink()
    (inputs / "b/three.txt").write_text("changed")
    assert update(controller) == {"two": 1, "changed": 1}
