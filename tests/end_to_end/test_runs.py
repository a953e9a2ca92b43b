"""What jobs leave on the machine where they were started, and the timelines drawn from it."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import toml

from faultline.jobs.progress.recording import csv_text
from faultline.runs.seconds import rows_since, seconds
from tests.end_to_end.conftest import Corpus
from tests.end_to_end.support import answer_of, job_files, start, stopped, until, workers
from tests.netns import TestCluster
from tests.runs import streams

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("jobs")]


def changed(known: TestCluster, folder: Path, **tables: dict[str, Any]) -> TestCluster:
    """The same inventory in another file, with some tables changed."""
    path = folder / "inventory.toml"
    path.write_text(toml.dumps(toml.loads(known.path.read_text()) | tables))
    return replace(known, path=path)


def test_a_run_has_what_happened(cluster: TestCluster, bible: Corpus, tmp_path: Path) -> None:
    """Given a slow worker, and another that is killed in the middle of a job. Expect the job's run
    to have both and its figures, then its verdict, and a timeline drawn without any host."""
    cluster.fab("slow-worker", "--host", "h1", "--cpu", "50", "--for", "600")
    with stopped(workers(cluster)):
        job = start(cluster, "--input", bible.glob, "--name", "eventful", "--json")
        until(lambda: len(job_files(cluster, "eventful", "spec.json")) == 3)
        cluster.fab("kill-worker", "--host", "h2", "--worker", "1")
    answer = answer_of(job)
    cluster.fab("restore-worker")
    path = Path(answer["run"])
    run = json.loads((path / "run.json").read_text())
    assert (run["name"], run["kind"], run["ended"]) == ("eventful", "job", True)
    assert run["inputs"] == run["figures"]["splits"] == answer["splits"]
    assert list(run["hosts"]) == ["h1", "h2", "h3"]
    assert run["missing"] == {}
    events = [json.loads(line) for line in (path / "events.jsonl").read_text().splitlines()]
    faults = {event["kind"]: event for event in events}
    slow, killed = faults["slow-worker"], faults["kill-worker"]
    assert slow["at"] < run["start"] < killed["at"] < run["end"] == slow["until"]
    assert (killed["host"], killed["text"]) == ("h2", "worker-1 killed by SIGKILL")
    assert killed["until"] is None
    # If it is verified, expect the verdict with the run, which is listed
    assert cluster.json("verify", "--job", "eventful")["verdict"] == "valid"
    assert json.loads((path / "verdict.json").read_text())["verdict"] == "valid"
    listed = {one["run"]: one for one in cluster.json("runs")["runs"]}
    assert listed[path.name]["verdict"] == "valid"
    assert path.name in cluster.fab("runs").stdout
    # Given an inventory of hosts that are not there
    table = {"name": "gone", "connection": "netns"}
    alone = changed(cluster, tmp_path, cluster=table).json("timeline", "--run", path.name)
    assert {Path(alone[kind]).parent for kind in ("png", "html")} == {path.resolve()}
    assert Path(alone["png"]).read_bytes()[:4] == b"\x89PNG"
    # If it is removed, expect nobody to find it
    cluster.fab("runs", "--delete", path.name, code=2)
    assert cluster.json("runs", "--delete", path.name, "--yes") == {"deleted": path.name}
    assert not path.exists()
    assert cluster.json("timeline", "--run", path.name, code=2)["error"]["kind"] == "run"


def test_a_job_that_nobody_watched_is_recorded_later(cluster: TestCluster, bible: Corpus) -> None:
    """Given a job that ended unwatched, and rows that its hosts have recorded. Expect its timeline
    to be of these."""
    name = "unseen"
    cluster.fab("start-job", "--input", bible.glob, "--name", name, "--no-wait")
    until(lambda: len(job_files(cluster, name, "outcome.json")) == 3)
    assert name not in {run["name"] for run in cluster.json("runs")["runs"]}
    created = json.loads(job_files(cluster, name, "spec.json")[0].read_text())["created"]
    rows = {
        host: [row | {"at": row["at"] - streams.START + created} for row in found]
        for host, found in streams.stream().items()
    }
    for host, found in rows.items():
        lines = "".join(f"{json.dumps(row)}\n" for row in found) + '{"at": 17'  # being written
        (cluster.folder(host) / "jobs" / name / "samples.jsonl").write_text(lines)
    answer = cluster.json("timeline", "--job", name)
    path = Path(answer["html"]).parent
    expected = seconds({host: rows_since(found, created) for host, found in rows.items()})
    assert (path / "samples.csv").read_text() == csv_text(expected)
    assert "redis-back" in (path / "events.jsonl").read_text()
    assert answer["run"] == path.name


def test_a_job_ends_well_where_no_run_can_be_written(
    cluster: TestCluster, folder: Path, tmp_path: Path
) -> None:
    (folder / "a.txt").write_text("a b a")
    (tmp_path / "taken").write_text("a file")
    other = changed(cluster, tmp_path, runs={"folder": f"{tmp_path}/taken"})
    done = other.fab("start-job", "--input", f"{folder}/a.txt", "--json")
    assert json.loads(done.stdout)["run"] is None
    assert f"run was not recorded. {tmp_path}/taken" in done.stderr


def test_each_revision_is_a_run_with_its_own_figures(cluster: TestCluster, folder: Path) -> None:
    for name in "abcd":
        (folder / name).write_text(name)
    first = Path(cluster.json("start-job", "--input", f"{folder}/*", "--name", "revised")["run"])
    facts = (first / "run.json").read_text()

    def inputs(*command: str) -> int:
        run = Path(cluster.json(*command)["run"])
        return json.loads((run / "run.json").read_text())["inputs"]

    assert inputs("retract", "--job", "revised", "--input", f"{folder}/a") == 1
    (folder / "a").unlink()
    (folder / "b").write_text("changed")
    assert inputs("start-job", "--update", "--name", "revised") == 2
    cluster.json("start-job", "--name", "revised")
    assert (first / "run.json").read_text() == facts


def test_a_run_is_not_confused_with_a_later_version_of_its_job(
    cluster: TestCluster, folder: Path
) -> None:
    """A job that is revised or replaced with --no-wait has no run of its own yet."""
    for name in "abc":
        (folder / name).write_text(name)
    count = ("start-job", "--input", f"{folder}/*", "--name", "versions")
    retract = ("retract", "--job", "versions", "--input")

    def gets_verdict(run: str) -> bool:
        until(lambda: cluster.json("top", "--job", "versions")["complete"])
        assert cluster.json("verify", "--job", "versions")["verdict"] == "valid"
        return Path(run, "verdict.json").exists()

    first = cluster.json(*count)["run"]
    second = cluster.json(*retract, f"{folder}/a")["run"]
    cluster.fab(*retract, f"{folder}/b", "--no-wait")
    assert not gets_verdict(second)
    assert gets_verdict(cluster.json(*retract, f"{folder}/c")["run"])
    cluster.fab(*count, "--replace", "--no-wait")
    assert not gets_verdict(first)
    earlier = [run["run"] for run in cluster.json("runs")["runs"]]
    plotted = cluster.json("timeline", "--job", "versions")["run"]
    assert plotted not in earlier
    cluster.fab("delete-job", "--job", "versions")
    assert cluster.json("timeline", "--job", "versions")["run"] == plotted
