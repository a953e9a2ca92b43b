"""A job that was counted under other rules keeps its counts, but never gets any more."""

import shlex
from collections import Counter
from contextlib import nullcontext
from dataclasses import replace
from unittest import mock

import pytest
from msgspec import structs

from faultline.cluster.counts.verify import verify_job
from faultline.cluster.jobs import job_lookup, list_and_delete, revise_job, start_job
from faultline.cluster.jobs.count_again import recount_command
from faultline.cluster.jobs.job_lookup import JobError
from faultline.cluster.jobs.mapreduce import cluster_engine
from faultline.cluster.jobs.mapreduce.cluster_request import cluster_request
from faultline.cluster.jobs.options.job_request import job_request
from faultline_common.reporting.result import Listener
from tests.wc.mapreduce.project import MAP, REDUCE, write
from tests.wc.support.sample_job import submit_job
from wc.backends.redis import keys
from wc.counts.delta import pack
from wc.jobs import spare_copies
from wc.jobs.manifests.schedule import Schedule
from wc.jobs.spec import Stream
from wc.jobs.tasks import Tasks, Workspace
from wc.requests.word_requests import CountWords
from wc.stream import arrivals

pytestmark = pytest.mark.cluster

HOSTS = ("h1", "h2", "h3")
COUNT_AGAIN = "other rules.*counted again.*`fab start-job --replace --name job --input "


@pytest.fixture(autouse=True)
def _commands_use_the_stepped_cluster(controller, monkeypatch):
    for module in (start_job, revise_job, list_and_delete, cluster_engine):
        monkeypatch.setattr(module, "JobHosts", lambda _: nullcontext(controller))
    monkeypatch.setattr(list_and_delete, "ReplicaReader", lambda _: nullcontext(controller))


def mark(job):
    """Stop the hosts' programs and mark the job, as a migration does."""
    text = replace(job.spec, other_rules=True).to_json()
    for host in HOSTS:
        job.cluster.node(host).kill_processes()
        spare_copies.write(job.folder(host).spec_path, text.encode())
        job.cluster.client(host).hset(keys.REGISTRY, job.name, text)


def finished_job(stepped, **options):
    job = submit_job(stepped, **options)
    job.start()
    job.wait()
    mark(job)
    stepped.start()
    return job


def listing(controller):
    result = list_and_delete.jobs(controller.inventory)
    headlines = {job["name"]: job["headline"] for job in result.answer["jobs"]}
    return headlines["job"], "\n".join(result.text)


def test_an_unfinished_job_ends_with_the_counts_that_it_has(stepped, controller):
    job = submit_job(stepped, files=6)
    job.enqueue()
    stepped.worker("h1").commit()
    mark(job)

    stepped.start()
    other = submit_job(stepped, "other")
    other.wait_and_verify()
    assert [len(outcome.dead) for outcome in job.wait()] == [5] * 3
    assert [job.applied(host) for host in HOSTS] == [1] * 3

    headline, text = listing(controller)
    assert headline == "incomplete (other rules)"
    assert "Job job was counted under other rules" in text
    list_and_delete.delete_job(controller.inventory, "job")


def test_commands_that_would_count_say_how_to_count_again(stepped, controller):
    finished_job(stepped)
    inventory = controller.inventory

    answer = verify_job(controller, "job", 10, print)
    assert answer["verdict"] == "unknown"
    assert "`fab start-job --replace --name job --input " in answer["reason"]
    with pytest.raises(JobError, match=COUNT_AGAIN):
        revise_job.update(controller, job_request(inventory, [], name="job", update=True), print)
    with pytest.raises(JobError, match=COUNT_AGAIN):
        revise_job.retry_dead(inventory, "job")
    assert listing(controller)[0].startswith("complete")


@pytest.mark.parametrize("is_complete", [True, False])
def test_only_a_complete_job_can_be_attached_to(controller, stepped, monkeypatch, is_complete):
    submit_job(stepped, other_rules=True)
    progress = mock.Mock(complete=is_complete)
    monkeypatch.setattr(start_job, "current_progress", lambda *_: progress)

    request = job_request(controller.inventory, [], name="job")
    listener = Listener()
    with nullcontext() if is_complete else pytest.raises(JobError, match=COUNT_AGAIN):
        start_job.start_job(controller.inventory, request, listener, top=0, wait=False)
        assert "other rules" in listener.warnings[0]


@pytest.mark.parametrize("has_ended", [True, False])
def test_the_suggested_command_replaces_an_unfinished_job(stepped, controller, has_ended):
    job = submit_job(stepped, files={"a.txt": b"Tea, tea"}, tokenizer="letters", other_rules=True)
    job.enqueue()
    if has_ended:
        stepped.workers()
        job.wait()

    command = shlex.split(recount_command(controller.inventory, job.spec))
    assert command[:5] == ["fab", "start-job", "--replace", "--name", "job"]
    options = dict(zip(command[5::2], command[6::2], strict=True))
    inputs = [options.pop("--input")]
    options = {name.removeprefix("--"): value for name, value in options.items()}
    request = job_request(controller.inventory, inputs, name="job", **options)
    start_job.start_job(
        controller.inventory, request, Listener(), top=0, wait=False, from_scratch=True
    )

    stepped.workers(1)
    stepped.wait("job.2")
    stepped.run(2)  # a deletion reaches every host's disk
    assert job_lookup.require(controller, "job").name == "job.2"
    assert stepped.counts("job.2") == [{"tea": 2}] * 3


def test_a_file_can_be_retracted_unless_others_would_have_to_be_recounted(stepped, controller):
    job = finished_job(stepped, files=6, share=2)  # h1's only split has the first and fourth files
    job.wait_until_compacted()

    with pytest.raises(JobError, match=r"share a split.*other rules.*not changed.*--replace"):
        revise_job.retract(controller, "job", str(job.paths[0]), print)

    revise_job.retract(controller, "job", f"{job.paths[0]}\n{job.paths[3]}", print)
    job.paths[0].unlink()
    job.paths[3].unlink()
    job.wait_and_verify()


def test_lost_splits_are_copied_back_rather_than_recounted(stepped):
    job = finished_job(stepped)
    stepped.network.partition("h1")
    stepped.client("h1").flushall()
    job.wait_until_reopened("h1")
    assert not job.wait("h1")[0].complete
    assert job.applied("h1") == 0

    stepped.network.heal()
    for host in HOSTS:
        stepped.repair_daemon(host)
    job.wait_until_reopened("h1")
    job.wait_and_verify()


def test_a_running_stream_ends_as_incomplete(stepped, controller):
    job = submit_job(stepped, stream=Stream(Schedule(stepped.now(), 600, 3.0, loop=True)))
    job.start()
    job.wait_until(lambda: job.applied("h1") >= 3, "some files are counted")
    mark(job)
    applied = max(job.applied(host) for host in HOSTS)

    stepped.start()
    assert not any(outcome.complete for outcome in job.wait())
    assert [job.applied(host) for host in HOSTS] == [applied] * 3
    assert listing(controller)[0] == "incomplete (other rules)"


def test_a_finished_stream_stays_complete_when_it_is_published_again(stepped):
    job = finished_job(stepped, stream=Stream(Schedule(stepped.now(), 0, 30.0)))
    stepped.client("h1").flushall()
    job.wait_until_reopened("h1")
    job.wait_and_verify()


def test_a_watched_directory_keeps_the_counts_of_its_files(stepped, controller, monkeypatch):
    monkeypatch.setattr(arrivals, "watch", lambda *_: mock.Mock(emitters=[mock.Mock()]))
    stream = Stream(Schedule(stepped.now(), 0, 1), watch=str(stepped.folder / "inputs-job"))
    job = submit_job(stepped, files={}, none_ok=True, stream=stream, created=1.0)
    for word in ("oak", "elm"):
        (job.inputs / f"{word}.txt").write_text(word)
    job.start()
    job.wait_until(lambda: job.applied("h1") == 2, "both files are counted")
    mark(job)

    (job.inputs / "oak.txt").write_text("rewritten")
    stepped.start()
    assert not any(outcome.complete for outcome in job.wait())
    assert stepped.counts("job") == [Counter(oak=1, elm=1)] * 3

    revise_job.retract(controller, "job", str(job.inputs / "elm.txt"), print)
    assert not any(outcome.complete for outcome in job.wait())
    assert stepped.counts("job") == [Counter(oak=1)] * 3


def test_a_map_reduce_job_runs_no_task_and_cannot_be_resumed(
    stepped, controller, tmp_path, monkeypatch
):
    tasks = Tasks("map", "app.py", "", {}, "lines", 1, str(tmp_path), str(tmp_path / "out"))
    job = submit_job(stepped, "job-map", files=1, tasks=tasks, other_rules=True)
    job.start()
    assert "other rules" in job.wait()[0].dead["h1/1"]["error"]

    inputs = [f"{job.inputs}/*.txt"]
    options = {"name": "job"}
    request = cluster_request(
        controller.inventory, "apps/sort.py", inputs, tasks.output, [], options
    )
    with pytest.raises(JobError, match=r"other rules.*`fab map-reduce`.*new --name"):
        cluster_engine.on_cluster(controller.inventory, request, Listener())


@pytest.mark.parametrize(
    ("lenient", "problem"), [(True, "intermediate files"), (False, "its files")]
)
def test_only_a_job_of_the_release_resumes_with_an_upload_that_differs(
    stepped, controller, tmp_path, lenient, problem
):
    """The job has lost its intermediate files, which is only noticed if the app passes."""
    source = f"import helper\nfiles = ['data.txt']\n{MAP}{REDUCE}"
    write(tmp_path, {"app.py": source, "data.txt": "", "helper.py": ""})
    app = str(tmp_path / "app.py")
    inputs = [f"{stepped.folder}/inputs-job-map/*.txt"]
    output = str(tmp_path / "out")
    request = cluster_request(controller.inventory, app, inputs, output, [], {"name": "job"})

    workspace = Workspace(is_copy=True)
    tasks = structs.replace(
        request.tasks, reader="lines", lenient=lenient, shipped="0", workspace=workspace
    )
    submit_job(stepped, "job-map", files=1, tasks=tasks)
    with pytest.raises(JobError, match=problem):
        cluster_engine.on_cluster(controller.inventory, request, Listener())


def test_a_word_is_found_whether_or_not_the_job_has_normalized_it(stepped, controller):
    job = submit_job(stepped, files={"a.txt": b"x"}, other_rules=True)
    job.enqueue()
    for host in HOSTS:
        job.store(host).apply("h1", [(1, pack({"e\u0301": 1, "\xe9": 2, "\xe1": 3}))])
    job.wait()

    request = CountWords(job="job", words=["e\u0301", "\xe9", "a\u0301"])
    reply = controller.call(controller.inventory.host("h1"), request)
    assert [count for _, count in reply["words"]] == [1, 2, 3]
