"""`fab stream` as a person types it: with a fault, ended early, with more than can be counted, and
the greatest rate."""

from __future__ import annotations

import csv
import json
import signal
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

import faultline
from faultline.jobs.stream import max_rate
from tests.end_to_end.support import (
    answer_of,
    count_of,
    job_files,
    start,
    stopped,
    until,
    workers,
)
from tests.netns import CHECKOUT, TestCluster

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("jobs")]


@pytest.fixture
def files(folder: Path) -> str:
    """A pattern of 40 files."""
    for number in range(40):
        (folder / f"{number}.txt").write_text(f"all w{number}\n" * 20)
    return f"{folder}/*.txt"


def test_a_stream_with_faults_is_ended(cluster: TestCluster, files: str) -> None:
    """Given an endless stream with windows, of which a worker is killed and a host is cut off. If
    it is ended, expect its summary to say how it recovered, its counts to be right, its windows to
    have all files, and its run to show the replicas apart and together again."""
    given = ("--rate", "100", "--loop", "--window", "1s", "--name", "clicks", "--top", "100")
    process = start(cluster, "--input", files, *given, "--json", command="stream")
    until(lambda: job_files(cluster, "clicks", "progress.json"))
    until(lambda: cluster.json("windows", "--job", "clicks")["windows"])
    cluster.fab("kill-worker", "--host", "h2", "--worker", "1")
    until(lambda: len(cluster.json("windows", "--job", "clicks")["windows"]) > 2)
    cluster.fab("partition", "--isolate", "h3", "--for", "5")
    until(lambda: not cluster.json("status")["faults"])
    cluster.fab("end-stream", "--job", "clicks")
    answer = answer_of(process)
    assert answer["complete"]
    assert count_of(answer)["all"] == 20 * answer["files"]
    assert cluster.json("verify", "--job", "clicks")["verdict"] == "valid"
    windows = cluster.json("windows", "--job", "clicks")["windows"]
    assert sum(window["inputs"] for window in windows) == answer["files"]
    assert "h2 worker-1 killed by SIGKILL" in [one["text"] for one in answer["recoveries"]]
    path = Path(answer["run"])
    run = json.loads((path / "run.json").read_text())
    assert (run["kind"], run["inputs"]) == ("stream", answer["files"])
    events = [json.loads(line) for line in (path / "events.jsonl").read_text().splitlines()]
    healed = max(one["until"] for one in events if one["kind"] == "partition")
    together = {one["host"] for one in events if one["kind"] == "alike" and one["at"] > healed}
    assert together == {"h1", "h2", "h3"}
    with (path / "samples.csv").open(newline="") as table:
        lacks = [int(row["lacks_h3"]) for row in csv.DictReader(table)]
    assert max(lacks) > 30
    assert lacks[-1] == 0
    # Only a stream can be ended
    refused = cluster.json("end-stream", "--job", "nothing", code=2)["error"]["message"]
    assert "no job 'nothing'" in refused


def test_files_that_came_after_the_end(cluster: TestCluster, folder: Path) -> None:
    for name in "abc":
        (folder / f"{name}.txt").write_text(f"all {name}")
    typed = ("--input", f"{folder}/*.txt", "--rate", "50", "--window", "1s", "--name", "late")
    cluster.fab("stream", *typed)
    # If nothing has changed, expect nothing to be counted again
    answer = cluster.json("start-job", "--update", "--name", "late")
    assert set(answer["files"].values()) == {0}
    # If files came, changed and went, expect the counts of what is there
    (folder / "a.txt").write_text("all changed")
    (folder / "b.txt").unlink()
    (folder / "d.txt").write_text("all new")
    answer = cluster.json("start-job", "--update", "--name", "late")
    assert dict(answer["words"]) == {"all": 3, "changed": 1, "c": 1, "new": 1}
    assert cluster.json("verify", "--job", "late")["verdict"] == "valid"


def _has_shed(samples: Path) -> bool:
    return any('"shed": 0,' not in line for line in samples.read_text().splitlines()[:-1])


def test_what_is_shed_is_named(cluster: TestCluster, files: str) -> None:
    given = ("--rate", "20000", "--loop", "--duration", "1", "--policy", "shed", "--in-flight", "9")
    with stopped(workers(cluster)):  # else they may be quick enough
        process = start(
            cluster, "--input", files, *given, "--name", "flood", "--json", command="stream"
        )
        until(lambda: any(_has_shed(path) for path in job_files(cluster, "flood", "samples.jsonl")))
    answer = answer_of(process, 1)
    assert answer["complete"] is False
    with (Path(answer["run"]) / "shed.csv").open(newline="") as table:
        shed = Counter({row["path"]: int(row["times"]) for row in csv.DictReader(table)})
    assert shed.total() == answer["shed"] > 0
    assert answer["files"] + answer["shed"] == 20_000
    assert cluster.json("verify", "--job", answer["job"])["verdict"] == "valid"


def test_the_greatest_rate(
    cluster: TestCluster, folder: Path, files: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Given short trials and rates far apart. Expect one that is kept up with, and one that is not;
    no rate if a file cannot be counted; and nothing left of any trial."""
    monkeypatch.setattr(max_rate, "TRIAL_SECONDS", 1.0)
    monkeypatch.setattr(max_rate, "PRECISION", 4.0)
    monkeypatch.setattr(max_rate, "FIRST_RATE", 4000.0)
    before = cluster.json("jobs")["jobs"]
    answer = faultline.Cluster(cluster.path).stream(input=files, rate="max")
    kept_up = {trial["rate"]: trial["kept_up"] for trial in answer["trials"]}
    assert kept_up[answer["rate"]]
    assert not all(kept_up.values())
    (folder / "0.txt").write_bytes(b"word " * 1000 + b"\xff")  # behind what planning reads
    with pytest.raises(faultline.Error, match=r"splits? failed\. .* not (valid )?UTF-8"):
        faultline.Cluster(cluster.path).stream(input=files, rate="max")
    after = cluster.json("jobs")["jobs"]
    assert [job["name"] for job in after] == [job["name"] for job in before]


def test_ctrl_c_ends_a_stream_and_the_program(cluster: TestCluster, files: str) -> None:
    """Given a program that follows a stream; if it is interrupted, expect it not to go on."""
    call = f"stream(input={files!r}, rate=5, loop=True, name='of-a-program')"
    program = "import faultline, signal as s; s.signal(s.SIGINT, s.default_int_handler)\n"
    program += f"faultline.Cluster({str(cluster.path)!r}).{call}"
    with subprocess.Popen([sys.executable, "-c", program], cwd=CHECKOUT) as process:
        until(lambda: job_files(cluster, "of-a-program", "progress.json"))
        until(lambda: cluster.json("top", "--job", "of-a-program")["applied"])
        process.send_signal(signal.SIGINT)
        assert process.wait(120) == -signal.SIGINT
    until(lambda: cluster.json("top", "--job", "of-a-program")["ended"])


def test_a_missing_folder_is_not_mistaken_for_a_missing_user(
    cluster: TestCluster, folder: Path
) -> None:
    said = cluster.fab("stream", "--watch", f"{folder}/user/new", code=2).stderr
    assert f"{folder}/user does not exist" in said
    assert "provision" not in said
