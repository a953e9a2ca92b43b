"""Recording each job as a run on the controller, and drawing timelines from those runs."""

import json
from pathlib import Path

import pytest

from faultline.all_commands import COMMANDS
from faultline.cluster.jobs.progress.run_recording import csv_text
from faultline.cluster.observe.timeline import timeline_html, timeline_png
from faultline.cluster.runs.per_second import per_second_table, rows_since
from faultline_common.files import checked_json, json_lines
from tests.cluster.runs import streams
from tests.end_to_end.support import (
    in_background,
    job_files,
    shares_cluster,
    shares_one_host,
    until,
    wait_for_job,
    write_texts,
)

pytestmark = pytest.mark.cluster


def timeline(cluster, **options):
    """Run `fab timeline` in this process, to avoid importing matplotlib each time."""
    return COMMANDS["timeline"].reply(str(cluster.path), options).answer


@pytest.fixture
def no_drawing(monkeypatch):
    monkeypatch.setattr(timeline_png, "draw", lambda _, everything: b"")
    monkeypatch.setattr(timeline_html, "draw", lambda _, everything: f"{everything=}")


def facts(run):
    return json.loads(Path(run, "run.json").read_text())


@shares_one_host
def test_a_run_records_the_faults_and_the_verdict_of_its_job(one_host, folder):
    one_host.call("slow-worker", "--cpu", "50", "--for", "600", "--unmeasured")
    with one_host.hold("h1", "before-commit") as held:
        files = write_texts(folder, a="a", b="b")
        result = in_background(one_host, "start-job", "--input", files, "--name", "eventful")
        held.wait()
        one_host.call("kill-worker", "--worker", "0")
    answer = result()
    one_host.call("restore-worker")

    path = Path(answer["run"])
    run = facts(path)
    assert (run["name"], run["kind"], run["ended"]) == ("eventful", "job", True)
    assert run["inputs"] == run["figures"]["splits"] == answer["splits"]
    assert (list(run["hosts"]), run["missing"]) == (["h1"], {})
    events = {event["kind"]: event for event in json_lines.read(path / "events.jsonl")}
    slow, kill = events["slow-worker"], events["kill-worker"]
    assert slow["at"] < run["start"] < kill["at"] < run["end"] == slow["until"]
    assert (kill["host"], kill["text"], kill["until"]) == ("h1", "worker-0 killed by SIGKILL", None)

    one_host.call("verify", "--job", "eventful")
    assert json.loads((path / "verdict.json").read_text())["verdict"] == "valid"
    listed = {one["run"]: one for one in one_host.call("runs")["runs"]}
    assert listed[path.name]["verdict"] == "valid"
    assert path.name in one_host.fab("runs").stdout


@shares_one_host
def test_a_run_can_be_plotted_even_if_its_cluster_is_gone(one_host, folder):
    path = Path(one_host.call("start-job", "--input", write_texts(folder, a="a"))["run"])
    destroyed = one_host.edited_copy(lambda document: document["cluster"].update(name="gone"))
    plots = timeline(destroyed, run=path.name)
    assert {Path(plots[kind]).parent for kind in ("png", "html")} == {path.resolve()}
    assert Path(plots["png"]).read_bytes().startswith(b"\x89PNG")

    one_host.fab("runs", "--delete", path.name, code=2)
    assert one_host.call("runs", "--delete", path.name, "--yes") == {"deleted": path.name}
    assert not path.exists()
    assert timeline(one_host, run=path.name)["error"]["kind"] == "run"


@shares_cluster
@pytest.mark.usefixtures("no_drawing")
def test_a_timeline_is_drawn_from_samples_on_the_hosts_if_no_run_was_recorded(cluster, folder):
    cluster.call("start-job", "--input", write_texts(folder, a="a"), "--name=unseen", "--no-wait")
    until(lambda: len(job_files(cluster, "unseen", "outcome.json")) == 3)
    assert "unseen" not in {run["name"] for run in cluster.call("runs")["runs"]}

    # Replace the hosts' samples with simulated ones, each ending in a half-written line.
    created = json.loads(job_files(cluster, "unseen", "spec.json")[0].read_text())["created"]
    samples = {
        host: [row | {"at": row["at"] - streams.START + created} for row in rows]
        for host, rows in streams.stream().items()
    }
    for host, rows in samples.items():
        lines = [*map(checked_json.encode, rows), checked_json.encode({"at": 17})[:-1]]
        (cluster.folder(host) / "jobs/unseen/samples.jsonl").write_bytes(b"\n".join(lines))

    answer = timeline(cluster, job="unseen", all=True)
    path = Path(answer["html"]).parent
    assert (path / "timeline.html").read_text() == "everything=True"
    assert answer["run"] == path.name
    expected = per_second_table({host: rows_since(rows, created) for host, rows in samples.items()})
    assert (path / "samples.csv").read_text() == csv_text(expected)
    assert "redis-back" in (path / "events.jsonl").read_text()


@shares_one_host
def test_a_job_succeeds_even_if_its_run_cannot_be_written(one_host, folder, tmp_path):
    (taken := tmp_path / "taken").write_text("a file")
    cluster = one_host.edited_copy(lambda document: document["runs"].update(folder=str(taken)))
    done = cluster.fab("start-job", "--input", write_texts(folder, a="a b a"), "--json")
    assert json.loads(done.stdout)["run"] is None
    assert f"run was not recorded. {taken}" in done.stderr


@shares_one_host
def test_only_the_newest_runs_are_kept(one_host, folder, tmp_path):
    runs = {"folder": str(tmp_path), "keep": 1}
    cluster = one_host.edited_copy(lambda document: document.update(runs=runs))
    files = write_texts(folder, a="a")
    older, newer = (Path(cluster.call("start-job", "--input", files)["run"]) for _ in range(2))
    assert (older.exists(), newer.exists()) == (False, True)


@shares_one_host
def test_each_revision_is_recorded_as_a_separate_run(one_host, folder):
    files = write_texts(folder, a="a", b="b", c="c", d="d")
    first = one_host.call("start-job", "--input", files, "--name", "revised")["run"]
    original = facts(first)

    retraction = one_host.call("retract", "--job", "revised", "--input", f"{folder}/a.txt")
    assert facts(retraction["run"])["inputs"] == 1
    (folder / "a.txt").unlink()
    write_texts(folder, b="changed")
    update = one_host.call("start-job", "--update", "--name", "revised")
    assert facts(update["run"])["inputs"] == 2

    one_host.call("start-job", "--name", "revised")
    assert facts(first) == original


@shares_one_host
@pytest.mark.usefixtures("no_drawing")
def test_a_run_is_not_confused_with_a_later_version_of_its_job(one_host, folder):
    """--no-wait records no run, and the new version's verdict must not go into an older run."""
    files = write_texts(folder, a="a", b="b", c="c")
    start_job = ("start-job", "--input", files, "--name", "versions")
    retract = ("retract", "--job", "versions", "--input")

    def gets_the_verdict(run):
        wait_for_job(one_host, one_host.call("top", "--job", "versions")["job"])
        assert one_host.call("verify", "--job", "versions")["verdict"] == "valid"
        return Path(run, "verdict.json").exists()

    first = one_host.call(*start_job)["run"]
    second = one_host.call(*retract, f"{folder}/a.txt")["run"]
    one_host.call(*retract, f"{folder}/b.txt", "--no-wait")
    assert not gets_the_verdict(second)
    assert gets_the_verdict(one_host.call(*retract, f"{folder}/c.txt")["run"])
    wait_for_job(one_host, one_host.call(*start_job, "--replace", "--no-wait")["job"])
    assert not gets_the_verdict(first)

    # `fab timeline` records a run for the new version, and finds it even after the job is deleted.
    earlier = [run["run"] for run in one_host.call("runs")["runs"]]
    plotted = timeline(one_host, job="versions")["run"]
    assert plotted not in earlier
    one_host.call("delete-job", "--job", "versions")
    assert timeline(one_host, job="versions")["run"] == plotted
