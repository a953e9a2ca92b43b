"""`fab stream`: faults, windows, load shedding, finding the highest rate, and Ctrl-C."""

import csv
import json
import math
import signal
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from faultline.cluster.jobs import rate_search
from faultline.cluster.runs.events import DIVERGED_SECONDS
from faultline.cluster.runs.per_second import per_second_table, rows_since
from faultline_common.files import json_lines
from tests.end_to_end.support import (
    JOB_SECONDS,
    admin,
    answer_of,
    applied,
    count_of,
    host_names,
    in_background,
    job_files,
    jobs_on_disk,
    running_commands,
    samples,
    shares_cluster,
    shares_one_host,
    start,
    until,
    wait_for_job,
    write_texts,
)
from tests.support.netns import CHECKOUT

pytestmark = pytest.mark.cluster


@pytest.fixture
def files(folder):
    """A glob of three files, each of which contains the word "all" once."""
    return write_texts(folder, a="all a", b="all b", c="all c")


def read_csv(path):
    with path.open(newline="") as file:
        return list(csv.DictReader(file))


def per_second(cluster, job):
    """Return the rows that samples.csv would have if the run were recorded now."""
    hosts = {host: samples(cluster, host, job) for host in host_names(cluster)}
    began = min((rows[0]["at"] for rows in hosts.values() if rows), default=0.0)
    return per_second_table({host: rows_since(rows, began) for host, rows in hosts.items()})


def seconds_behind(cluster, job):
    """Count the seconds in which h3 was missing more than ten splits."""
    return sum((row["lacks_h3"] or 0) > 10 for row in per_second(cluster, job))


def has_recovered(cluster, job):
    """Return True if no driver reports a problem, which means that every replica can finish."""
    return not any(
        json.loads(path.read_text()).get("troubles")
        for path in job_files(cluster, job, "progress.json")
    )


@shares_cluster
def test_a_stream_is_counted_exactly_despite_faults(cluster, files, isolate_h3):
    options = ("--rate", "10", "--loop", "--window", "1s", "--name", "clicks", "--json")
    process = start(cluster, "--input", files, *options, command="stream")
    try:
        # A recovery is only reported if the latency was measured before the fault.
        until(lambda: any(row["p99_ms"] for row in per_second(cluster, "clicks")[:-1]))
        cluster.call("kill-worker", "--host", "h2", "--worker", "1")
        isolate_h3()
        # A divergence is only reported if it lasts for several seconds.
        until(lambda: seconds_behind(cluster, "clicks") > DIVERGED_SECONDS + 1)
        cluster.call("heal", "--all")
        until(lambda: has_recovered(cluster, "clicks"))
    finally:
        cluster.call("end-stream", "--job", "clicks")

    answer = answer_of(process)
    assert answer["complete"]
    assert count_of(answer)["all"] == answer["files"]
    assert "h2 worker-1 killed by SIGKILL" in [one["text"] for one in answer["recoveries"]]
    wait_for_job(cluster, "clicks")
    assert cluster.call("verify", "--job", "clicks")["verdict"] == "valid"
    windows = cluster.call("windows", "--job", "clicks")["windows"]
    assert sum(window["inputs"] for window in windows) == answer["files"]

    # The recorded run shows the replicas diverging, and then converging again.
    path = Path(answer["run"])
    run = json.loads((path / "run.json").read_text())
    assert (run["kind"], run["inputs"]) == ("stream", answer["files"])
    missing_on_h3 = [int(row["lacks_h3"] or 0) for row in read_csv(path / "samples.csv")]
    assert max(missing_on_h3) > 5
    assert missing_on_h3[-1] == 0
    events = list(json_lines.read(path / "events.jsonl"))
    healed = max(one["until"] for one in events if one["kind"] == "partition")
    converged = {one["host"] for one in events if one["kind"] == "alike" and one["at"] > healed}
    assert converged == {"h1", "h2", "h3"}
    until(lambda: cluster.all_run("h2"))


@shares_one_host
def test_the_shed_policy_lists_the_files_that_it_dropped(one_host, files):
    options = ("--rate", "100", "--loop", "--duration", "1", "--policy", "shed", "--in-flight", "9")
    with one_host.hold("h1", "before-commit"):
        result = in_background(
            one_host, "stream", "--input", files, "--name=shed", *options, code=1
        )
        until(lambda: any(row.get("shed") for row in samples(one_host, "h1", "shed")))
    answer = result()
    assert answer["complete"] is False
    shed = Counter()
    for row in read_csv(Path(answer["run"], "shed.csv")):
        shed[row["path"]] += int(row["times"])
    assert shed.total() == answer["shed"] > 0
    assert answer["files"] + answer["shed"] == 100
    assert one_host.call("verify", "--job", "shed")["verdict"] == "valid"


@pytest.fixture
def one_trial(monkeypatch):
    """Make `--rate max` run one short trial, at 10 files per second.

    A real search depends on the machine's speed, so it is simulated in tests/cluster/jobs/stream/.
    """
    monkeypatch.setattr(
        rate_search, "search", lambda keeps_up: (10, 20) if keeps_up(10) else (0, 10)
    )
    monkeypatch.setattr(rate_search, "TRIAL_SECONDS", 0.5)
    monkeypatch.setattr(rate_search, "LAG_SECONDS", math.inf)


@shares_one_host
@pytest.mark.usefixtures("one_trial")
def test_the_maximum_rate_search_reports_the_rate_of_a_successful_trial(one_host, files):
    """The job that ran the trial must be deleted afterwards."""
    before = one_host.call("jobs")["jobs"]
    answer = one_host.call("stream", "--input", files, "--rate", "max")
    assert answer["rate"] == 10
    assert [(trial["rate"], trial["kept_up"]) for trial in answer["trials"]] == [(10, True)]
    assert [job["name"] for job in one_host.call("jobs")["jobs"]] == [job["name"] for job in before]


@shares_one_host
@pytest.mark.usefixtures("one_trial")
def test_a_maximum_rate_trial_fails_if_sending_is_blocked(one_host, files):
    before = jobs_on_disk(one_host)
    options = ("--rate", "max", "--in-flight", "1")
    with one_host.hold("h1", "before-commit") as held:
        result = in_background(one_host, "stream", "--input", files, *options, code=1)
        held.wait()
        (job,) = (name for name in jobs_on_disk(one_host) - before if not name.startswith("."))
        until(lambda: any(row.get("waited") for row in samples(one_host, "h1", job)))
    (trial,) = result()["trials"]
    assert not trial["kept_up"]
    assert "sending was blocked" in trial["why"]


@shares_one_host
@pytest.mark.usefixtures("one_trial")
def test_the_maximum_rate_search_fails_if_a_file_cannot_be_counted(one_host, folder):
    # Planning only checks the beginning of a file, so it does not see the invalid byte.
    (folder / "bad.txt").write_bytes(b"word " * 1000 + b"\xff")
    message = one_host.error("stream", "--input", f"{folder}/bad.txt", "--rate", "max")
    assert "Cannot measure --rate max" in message
    assert "UTF-8" in message


@shares_one_host
def test_ctrl_c_ends_both_a_stream_and_the_python_program_that_started_it(one_host, files):
    program = (
        f"import faultline; faultline.Cluster({str(one_host.path)!r})"
        f".stream(input={files!r}, rate=5, loop=True, name='interrupted')"
    )
    client = admin(one_host, "h1")
    with subprocess.Popen([sys.executable, "-c", program], cwd=CHECKOUT) as process:
        until(lambda: applied(client, "interrupted", "h1") and running_commands(one_host, "h1"))
        process.send_signal(signal.SIGINT)
        assert process.wait(JOB_SECONDS) == -signal.SIGINT
    wait_for_job(one_host, "interrupted")


@shares_one_host
def test_a_missing_folder_is_not_mistaken_for_a_missing_user_account(one_host, folder):
    message = one_host.error("stream", "--watch", f"{folder}/user/new")
    assert f"{folder}/user does not exist" in message
    assert "provision" not in message
