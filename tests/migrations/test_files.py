"""The runs, experiment results and grades of every release open with the same counts and verdicts.

record_files.py recorded them. e404f22 stored none of these, and 9041bbb stored no grades.
"""

import csv
import json
import shutil
import sys
import tarfile
from collections import Counter
from dataclasses import asdict
from functools import partial
from itertools import product
from pathlib import Path

import pytest

import faultline_migrations
from faultline.all_commands import COMMANDS
from faultline.cluster.dispatch.command_line import parse
from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline.cluster.observe.timeline.timeline_chart import read_timeline
from faultline.cluster.runs.run_folders import Run, RunError, RunFolders
from faultline.course.experiments.experiment_runner import answers_question, as_dict, load_result
from faultline.course.experiments.lab import LabCluster
from faultline.course.experiments.model import LABS, all_experiments, arms_of
from faultline.course.experiments.questions import lab4
from faultline.course.grader import grade_command
from faultline.course.grader.course_environment import Environment
from faultline.course.grader.grades.grade_store import Settings, Store
from faultline.course.grader.input_data import Data
from faultline.course.solution.tweets import make_data
from faultline.testing.chaos import scenario
from faultline_migrations import experiments, grades, runs
from tests.runner.large import large
from tests.support.records import run_facts

RELEASES = Path(__file__).parents[1] / "data/releases"
#: What each release reported about its files.
REPORTED = {
    path.parent.name: json.loads(path.read_text()) for path in sorted(RELEASES.glob("*/files.json"))
}
WITH_GRADES = [release for release, reported in REPORTED.items() if reported["grades"]]
#: The interpreter that ran the submissions.
PYTHON = "/srv/faultline/.venv/bin/python"
SETTINGS = Settings(("none",), runs=1, seed=1, seconds=60, keep_client=False, all_runs=False)
QUICK_EXPERIMENT = '''
from faultline.course.experiments.model import experiment

@experiment(yes="right")
def mine(lab):
    """Is it right?"""
    return {"one": lambda: 1, "two": lambda: 2}
'''

pytestmark = pytest.mark.xdist_group("files of releases")


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    """Run the commands in a directory that has an inventory, but no cluster."""
    (tmp_path / "inventory.toml").write_text('[cluster]\nname = "unused"\nhosts = 3\n')
    monkeypatch.setenv("FAULTLINE_INVENTORY", str(tmp_path / "inventory.toml"))
    monkeypatch.chdir(tmp_path)


def unpack(release, folder="."):
    with tarfile.open(RELEASES / release / "files.tar.xz") as archive:
        archive.extractall(folder, filter="data")


def fab(command, **options):
    return COMMANDS[command].reply(None, options)


def contents(folder):
    return {path: path.read_bytes() for path in Path(folder).rglob("*") if path.is_file()}


def run_named(prefix):
    return next(run for run in RunFolders(Path("runs")).all() if run.name.startswith(prefix))


# Runs.


@pytest.mark.parametrize("release", REPORTED)
def test_runs_are_listed_and_checked_with_the_same_verdicts(release):
    unpack(release)
    before = contents("runs")

    listed = fab("runs").answer["runs"]
    for entry, reported in zip(listed, REPORTED[release]["runs"], strict=True):
        # The first releases gave a retraction a negative size.
        expected = {**reported, "inputs": abs(reported["inputs"]), "size": entry["size"]}
        assert expected.items() <= entry.items()

    for name, reported in REPORTED[release]["checks"].items():
        checked = fab("check", run=name).answer
        for key in reported.keys() & {"verdict", "jobs", "faults", "reads", "failed_reads"}:
            assert checked[key] == reported[key], (name, key)
    assert contents("runs") == before


@pytest.mark.parametrize("release", REPORTED)
def test_timelines_show_the_faults_with_their_traits(release):
    unpack(release)
    saved_runs = RunFolders(Path("runs")).all()
    timelines = {run.subject: read_timeline(run) for run in saved_runs}

    (chaos,) = (run for run in saved_runs if run.kind == "chaos")
    faults = REPORTED[release]["checks"][chaos.name]["faults"]
    assert Counter(event["kind"] for event in timelines[chaos.subject].events) == faults

    stream_events = {event["kind"]: event for event in timelines["feed"].events}
    assert stream_events["slow-worker"]["traits"] == ["slows"]
    assert stream_events["pause-worker"]["traits"] == ["freezes"]
    if "backpressure" in stream_events:
        assert "% of the time" in stream_events["backpressure"]["text"]
    if "stale" in timelines:
        assert ["cuts-off"] in [span.traits for span in timelines["stale"].close_up.spans]


def test_the_first_releases_timeline_can_be_drawn():
    unpack("9041bbb")

    page = Path(fab("timeline", run=run_named("feed").name).answer["html"]).read_text()

    assert "stream feed: 100 files" in page


@large
@pytest.mark.parametrize("release", REPORTED)
def test_every_timeline_can_be_drawn(release):
    unpack(release)

    for entry in REPORTED[release]["runs"]:
        assert Path(fab("timeline", run=entry["run"]).answer["png"]).exists()


@pytest.mark.parametrize("release", REPORTED)
def test_saved_scenarios_consist_of_commands_that_still_exist(release):
    unpack(release)
    commands = CoreCluster().commands()

    paths = list(Path("runs").rglob("scenario.toml"))
    assert paths
    for path in paths:
        saved = scenario.load(path.read_text(), str(path), (*scenario.WORKLOADS, scenario.NONE))
        assert len(saved.steps) == path.read_text().count("[[steps]]")
        for step in saved.steps:
            parse(step.words, commands)


def test_a_revision_without_a_number_gets_no_new_verdict():
    unpack("9041bbb")
    retraction, original = (run for run in RunFolders(Path("runs")).all() if run.kind == "job")

    assert [original.has_revision(number) for number in (0, 1)] == [True, False]
    assert [retraction.has_revision(number) for number in (0, 1)] == [False, False]


def test_a_read_before_its_job_existed_is_not_a_failure():
    unpack("9041bbb")
    run = run_named("chaos")
    read = {"process": "h1", "kind": "read", "of": "job", "began": 0, "ended": 0}
    with (run.path / "history.jsonl").open("a") as file:
        file.write(json.dumps({**read, "result": "fail", "value": "no job yet"}))

    assert fab("check", run=run.name).answer["failed_reads"] == 0


@pytest.mark.parametrize(
    ("kind", "result", "value", "verdict", "key"),
    [
        ("ready", "ok", ["h1: the text"], "invalid", "findings"),
        ("exits", "ok", ["h1: the text"], "invalid", "findings"),
        ("ready", "unknown", "the text", "unknown", "unseen"),
        ("vanished", "ok", {"step": 1, "ended": 2}, "unknown", "reason"),
        ("note", "ok", None, "valid", "evidence"),
    ],
)
def test_a_chaos_run_keeps_what_was_found_on_the_hosts(kind, result, value, verdict, key):
    unpack("bb3db98d")
    (run,) = (run for run in RunFolders(Path("runs")).all() if run.kind == "chaos")
    found = {"process": "work", "kind": kind, "of": "the text", "began": 11, "ended": 11}
    with (run.path / "history.jsonl").open("a") as file:
        file.write(json.dumps({**found, "result": result, "value": value}))

    checked = fab("check", run=run.name).answer
    assert checked["verdict"] == verdict
    assert "the text" in str(checked[key])


def test_a_run_of_a_newer_format_is_refused_and_never_pruned_or_replaced():
    folders = RunFolders(Path("runs"))
    newer = folders.add(run_facts(start=1), {}, keep=0)
    facts = {"format": runs.FORMAT + 1, "versions": {"faultline": "9"}}
    (newer / "run.json").write_text(json.dumps(facts))
    before = contents(newer)

    later = [folders.add(run_facts(start=start), {}, keep=1) for start in (5, 10)]
    assert folders.find(later[-1].name) == Run.load(later[-1])
    with pytest.raises(RunError, match="newer version"):
        folders.add(run_facts(start=1), {"samples.csv": ""}, keep=1)

    for command, options in (
        ("runs", {}),
        ("runs", {"delete": newer.name, "yes": True}),
        ("check", {}),
        ("check", {"run": str(newer)}),
        ("timeline", {}),
    ):
        assert "newer version of faultline" in fab(command, **options).reason
    assert contents(newer) == before


# Experiments.


@pytest.mark.parametrize("release", REPORTED)
def test_results_keep_their_figures_and_answers_and_get_their_labels(release):
    unpack(release)

    for name, reported in REPORTED[release]["experiments"].items():
        result = load_result(Path("report"), name)
        converted = as_dict(result)
        for key in reported.keys() - {"question", "answer", "explanation"}:
            assert converted[key] == reported[key], key
        if result.yes:
            assert converted["answer"].partition(":")[0] == reported["answer"].partition(":")[0]
        assert result.arms.keys() & result.figures.keys()

    workers = load_result(Path("report"), "workers")
    assert workers.metric.name == "efficiency"
    assert answers_question(workers, all_experiments()["workers"]) == (release != "9041bbb")


def test_a_report_includes_the_results_of_every_release_and_leaves_them_unchanged():
    Path("report").mkdir()
    for release in REPORTED:
        unpack(release, release)
        shutil.copy(f"{release}/report/workers.json", f"report/{release}.json")
    before = contents("report")
    Path("mine.py").write_text(QUICK_EXPERIMENT)

    assert fab("experiment", name="mine.py", quick=True).answer["figures"]

    assert Path("report/report.md").read_text().count("fab experiment workers") == len(REPORTED)
    assert before.items() <= contents("report").items()


class LabWithoutInput(LabCluster):
    def _generate_files(self, folder, megabytes, sizes):
        return ""


def test_the_conversion_knows_todays_questions_units_and_keys(monkeypatch):
    """A result is only reused if its question is the same, and programs read its keys."""
    lines = Path(faultline_migrations.__file__).with_name("experiments.jsonl").read_text("utf-8")

    for known in map(json.loads, lines.splitlines()):
        labs = ["any_solution"] if known["is_solution"] else LABS
        experiment = all_experiments(labs)[known["name"]]
        keys = set()
        for quick, mode in product((False, True), ("wait", "raft")):
            monkeypatch.setattr(lab4, "majority_settings", partial(dict, replication=mode))
            lab = LabWithoutInput(Path(), "lab", quick=quick)
            lab.cores = sys.maxsize
            keys.update(arms_of(experiment, lab).measures)

        assert known["question"] == experiment.question
        assert known["metric"]["key"] == experiment.metric.key
        assert known["arms"].keys() <= keys, known["name"]


def test_a_result_of_a_newer_format_is_refused_before_anything_is_measured():
    Path("report").mkdir()
    Path("report/mine.json").write_text(json.dumps({"faultline_format": experiments.FORMAT + 1}))
    before = contents("report")
    Path("mine.py").write_text(QUICK_EXPERIMENT)

    assert "newer version of faultline" in fab("experiment", name="mine.py").reason
    assert "newer version of faultline" in fab("report", quick=True).reason
    assert contents("report") == before


# Grades.


@pytest.fixture(scope="module")
def generated_data(tmp_path_factory):
    return Data(make_data(tmp_path_factory.mktemp("grades") / "data"))


def rows_of(output):
    with Path(output, "grades.csv").open(encoding="utf-8-sig") as file:
        return {row["submission"]: row for row in csv.DictReader(file)}


@pytest.mark.needs("bubblewrap")
@pytest.mark.parametrize("release", WITH_GRADES)
def test_grades_keep_their_marks_when_a_late_submission_is_added(
    release, generated_data, monkeypatch
):
    unpack(release)
    Path("points.toml").write_text("none = 1\ncrash = 2\nslow = 4\n")
    for name in ("late", "later"):
        Path("class", name).mkdir(parents=True)
        Path("class", name, "notes.txt").write_text("I have nothing to hand in.")

    # Nothing runs, but the grades belong to the packages and the files that they were made with.
    versions = REPORTED[release]["grades"]["grades"]["answer"].get("versions", "any")
    environment = Environment(PYTHON, "redis-server", (), versions)
    monkeypatch.setattr(grade_command, "prepare", lambda *_: environment)
    monkeypatch.setattr(grade_command, "with_greenlet", lambda *_: environment)
    monkeypatch.setattr(grade_command, "make_data", lambda _: "")
    monkeypatch.setattr(grade_command, "Data", lambda *_: generated_data)

    for output, reported in REPORTED[release]["grades"].items():
        rows = rows_of(output)
        stored = Path(output, "runs.jsonl").read_bytes()
        _, options = parse(reported["command"].split(), COMMANDS)

        fab("grade", **options | {"folder": "class", "python": PYTHON})

        new_rows = rows_of(output)
        assert new_rows.keys() == {*rows, "late", "later"}
        for name, row in rows.items():
            # A lab's overall result is unfinished if the lab has gained tests.
            if "unfinished" in new_rows[name].values():
                row["result"] = "unfinished"
            del row["cause"]
            assert row.items() <= new_rows[name].items()
        assert Path(output, "runs.jsonl").read_bytes().startswith(stored)

    if "grades-5" in REPORTED[release]["grades"]:
        feedback = Path("grades-5/feedback/reference.md").read_text()
        assert "missing copies" in " ".join(feedback.split())
        assert ("of traffic" in " ".join(feedback.split())) == (release != "3b824797")


@pytest.mark.parametrize(
    ("stored_hash", "changes"),
    [
        ("ef6615dbcce44196", {"no_sandbox": True}),
        ("0bd0b67d38695106", {"faults": ("search",), "schedules": 5, "replay": "h1:add:a"}),
        (
            "16cb500143d11d7e",
            {"data": "/caf\udce9/*", "requirements": "pins.txt", "all_runs": True},
        ),
        # These were graded without --python, by a controller that ran on that interpreter.
        ("c86ddd7b324d26ce", {"python": "python3.11"}),
    ],
)
def test_grades_are_found_under_the_hashes_of_unusual_settings(tmp_path, stored_hash, changes):
    start = {"settings": stored_hash, "submission": "ada", "digest": "1", "reason": "late"}
    Path("runs.jsonl").write_text(f"{json.dumps(start)}\n")
    fields = asdict(SETTINGS) | {"versions": "Python 3.11", "packages": "/labs/python"} | changes

    assert [record.reason for record in Store(tmp_path, Settings(**fields)).shown()] == ["late"]
    assert not Store(tmp_path, Settings(**fields | {"seed": 2})).shown()


def test_grades_of_a_newer_format_are_refused_and_left_unchanged():
    Path("class").mkdir()
    Path("grades").mkdir()
    Path("class/worker.py").touch()
    Path("grades/runs.jsonl").write_text(json.dumps({"format": grades.FORMAT + 1}) + '\n{"for')
    before = contents("grades")

    assert "newer version of faultline" in fab("grade", folder="class").reason
    assert contents("grades") == before
