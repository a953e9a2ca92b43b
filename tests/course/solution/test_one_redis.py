"""The usual commands run a solution of labs 1 to 4, and the experiments measure it."""

import json
import os
import subprocess
from pathlib import Path

import pytest

import faultline
from faultline.course.experiments.model import arms_of
from faultline.course.experiments.questions.any_solution import before_reading
from faultline.course.experiments.solution_lab import SolutionLab
from faultline.course.solution.drivers import Drivers
from faultline.course.solution.host.requests import HasCheckpoint
from faultline_common.reporting.result import Listener
from tests.course.solution.conftest import edited, solution_cluster
from tests.runner.large import large
from tests.support.netns import CHECKOUT, FAB, poll
from wc.protocol.solution_requests import ReadReplica

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def hosts(tmp_path_factory):
    with solution_cluster(tmp_path_factory.mktemp("labs"), "reference", lab=1) as cluster:
        yield cluster


def test_restarting_a_worker_or_the_driver_does_not_erase_the_counts(hosts, tweets):
    """`MyRedis()` calls FLUSHALL, and every restarted process needs one."""
    assert hosts.call("start-job", "--input", tweets)["complete"]

    def calls():
        stats = hosts.fab("exec", "--host", "h1", "redis-cli info commandstats").stdout
        return [line for line in stats.splitlines() if "flushall" in line]

    before, notes = calls(), hosts.folder("h1") / "programs/driver/code/.notes"
    for note in notes.glob("*.ready"):
        note.unlink()
    hosts.call("kill-worker", "--all")
    hosts.call("kill", "--process", "driver")
    poll(lambda: len(list(notes.glob("*.ready"))) == 3)
    hosts.call("wait-ready")
    assert hosts.call("verify")["replicas"].keys() == {"h1"}
    assert calls() == before
    assert "nothing to repair" in hosts.error("read-repair")


def test_the_verdict_is_unknown_if_the_input_has_changed_since_the_job(hosts, public):
    path = public / "changing.csv"
    path.write_text("text\nsome tea\n")
    assert hosts.call("start-job", "--input", str(path))["complete"]
    path.write_text("text\nmore tea\n")
    assert "changing.csv changed" in hosts.call("verify", code=2)["reason"]


def test_latency_includes_the_time_that_files_wait_and_the_timeline_has_the_fault(hosts):
    name = hosts.call("stream", "--rate", "5", "--duration", "200", "--no-wait")["job"]
    assert "still arriving" in hosts.call("verify", code=2)["reason"]

    def backlog():
        job = hosts.call("status", code=(0, 1))["job"]
        return job["total"] - job["applied"]

    with faultline.Cluster(hosts.path).pause_worker(all=True):
        poll(lambda: backlog() > 7)  # the oldest of these files has waited for over a second
    hosts.call("end-stream")
    result = hosts.call("start-job", "--name", name)
    assert result["latency"]["max_ms"] > 1000
    assert Path(hosts.call("timeline")["png"]).parent == Path(result["run"])
    events = Path(result["run"], "events.jsonl").read_text().splitlines()
    assert {json.loads(line)["kind"] for line in events} == {"pause-worker"}


@large
def test_checkpoints_start_after_the_workers_as_they_do_in_the_course(hosts, tweets):
    """This create_checkpoints() would never return if it were called before the workers start."""
    start = "    threading.Thread("
    wait = '    while not rds.rds.exists("count"):\n        time.sleep(0.1)\n'
    with edited(hosts, "checkpoint.py", start, wait + start):
        assert hosts.call("start-job", "--input", tweets)["complete"]
        with Drivers(hosts.inventory, Listener()) as drivers:
            assert drivers.ask_all(HasCheckpoint()) == {"h1": True}


@pytest.mark.parametrize(
    ("increment", "code"), [("count", 0), pytest.param("2 * count", 1, marks=large)]
)
def test_a_job_waits_for_workers_that_acknowledge_before_counting(hosts, public, increment, code):
    write = "rds.write(entry, Counter(words(fields[FNAME.encode()].decode())))"
    write_later = f"""rds.write(entry, {{}})
            rds.rds.blpop("go")
            for word, count in Counter(words(fields[FNAME.encode()].decode())).items():
                rds.rds.zincrby("count", {increment}, word)"""
    with (
        edited(hosts, "worker.py", write, write_later),
        Drivers(hosts.inventory, Listener()) as drivers,
    ):

        def job():
            return drivers.ask_all(ReadReplica())["h1"].job.solution

        hosts.call("start-job", "--input", str(min(public.glob("tweets/*.csv"))), "--no-wait")
        poll(lambda: job().acknowledged)
        assert job().has_work
        poll(lambda: job().stalled > 1)  # a finished job is never stalled
        hosts.fab("exec", "--host", "h1", "redis-cli rpush go now")
        hosts.call("verify", code=code)


def test_a_job_that_runs_out_of_time_is_unknown_rather_than_wrong(hosts, tmp_path, monkeypatch):
    monkeypatch.setattr("faultline.course.experiments.solution_lab.QUICK_JOB_SECONDS", 1)
    lab = SolutionLab(tmp_path, "slow", quick=True, original=hosts.inventory)
    lab.inventory.symlink_to(hosts.path)  # use the shared cluster
    lab.follow(lab.start_stream(1, 200))
    assert lab.wrong == ["unknown: The job was still running after 1 s."]


def test_an_error_in_the_lua_library_names_its_line(hosts):
    first = hosts.path.with_name("mylib.lua").read_text().partition("\n")[0]
    with edited(hosts, "mylib.lua", first, f"{first}\nlocal = 1", code=2) as printed:
        assert "mylib.lua" in printed
        assert "line 2" in printed


@large
def test_a_result_that_was_never_saved_does_not_survive_a_crash(hosts, tweets):
    """Restarted workers could count the files again, which would hide the loss."""
    with (
        edited(hosts, "mrds.py", "is_saved = self", "is_saved = True or self"),
        edited(hosts, "checkpoint.py", "rds.checkpoint()", "pass"),
    ):
        lab = SolutionLab(hosts.path.parent, "unsaved", quick=True, original=hosts.inventory)
        lab.inventory.symlink_to(hosts.path)  # use the shared cluster
        lab.cluster, lab.text = lambda **_: None, lambda *_: tweets
        arms_of(before_reading, lab).measures["one crash"]()
    assert "saved in a checkpoint" in " ".join(lab.wrong)


@large
def test_an_experiment_names_the_code_and_answers_that_it_miscounts(hosts):
    worker = hosts.path.with_name("worker.py")
    worker.write_text(worker.read_text().replace('split(" ")', "lower().split()"))
    hosts.path.with_name("question.py").write_text(QUESTION)
    command = [str(FAB), "experiment", "question.py", "--quick", "--json"]
    environment = os.environ | {"FAULTLINE_INVENTORY": str(hosts.path)}
    (hosts.path.parent / "fabfile.py").write_text((CHECKOUT / "fabfile.py").read_text())
    done = subprocess.run(
        command, cwd=hosts.path.parent, env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 1, done.stdout + done.stderr
    assert json.loads(done.stdout)["answer"].startswith(
        "The solution did not finish with the right counts"
    )
    page = (hosts.path.parent / "report/report.md").read_text()
    assert f"measure the solution in {hosts.path.parent} (checksum" in page


QUESTION = """
from faultline.course.experiments.model import experiment


@experiment()
def more_files(lab):
    "Do more files take longer?"
    return {str(n): lab.timed_job(lab.text(0.01, (1,) * n)) for n in (1, 2)}
"""
