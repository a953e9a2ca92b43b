"""`chaos(clients=...)`, against a Redis server that loses its data whenever it is killed."""

import json
import os
import re
import shlex
import subprocess
import textwrap
import time
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest
import redis

import faultline
from faultline.models import Lock, Queue
from tests.runner.large import large
from tests.support.netns import CHECKOUT, netns_cluster, poll
from tests.testing.user_pytest import PYTEST_COMMAND

REDIS = "redis-server --protected-mode no --port 7000 --save ''"
PROGRAMS = [{"name": "store", "command": REDIS, "hosts": ["h1"], "ready": "tcp:7000"}]
CLIENT = """
import redis
from redis import exceptions

def client(history, host):
    store = redis.Redis(host.addresses["h1"], 7000, retry=None)
    for value in history.values():
        with history.add("s", value):
            store.sadd("s", value)
    with history.read_all("s") as read:
        read.value = store.smembers("s")

def find_leader(host):
    return host.address
"""
TEST = """
def test_survives(faultline_cluster, monkeypatch):
    monkeypatch.setattr("faultline.testing.chaos.minimize.REPLAYS", 1)
    assert faultline_cluster.chaos(
        clients=client, leader=find_leader, hosts="h2", rate=10, no_answer=exceptions.RedisError,
        runs=5, jobs=1, seed=1, faults="kill", duration=3, interval=0.5, shrink_for="1h",
    )
"""
pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("bug-search")]


def run_pytest(folder, *words):
    output = subprocess.run(
        [*PYTEST_COMMAND, *words],
        cwd=folder,
        env=os.environ | {"PYTHONPATH": str(CHECKOUT)},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    ).stdout
    print(output)
    return output


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    """A user's directory with a running cluster, and the names that their test file defines."""
    folder = tmp_path_factory.mktemp("search")
    tables = {"programs": PROGRAMS, "runs": {"folder": str(folder / "runs")}}
    with netns_cluster(folder, 2, **tables) as hosts:
        hosts.edit(lambda document: document["cluster"].update(counting=False))
        hosts.fab("provision")
        (folder / "pytest.ini").write_text(f"[pytest]\nfaultline_inventory = {hosts.path}\n")
        (folder / "test_store.py").write_text(CLIENT + TEST)
        exec(CLIENT, names := {})
        yield SimpleNamespace(folder=folder, cluster=faultline.Cluster(hosts.path), names=names)


@pytest.fixture(scope="module")
def report(project):
    return run_pytest(project.folder)


@pytest.fixture(scope="module")
def failed_run(project, report):
    (run,) = project.folder.glob("runs/test_survives-*")
    assert f"The full history and logs are in {run}\n" in report
    return run


def test_the_first_invalid_run_is_shrunk_and_explained(report, failed_run):
    story = " ".join(report.split())
    assert re.search(r"Run 1 of 5 \(seed 1\) was invalid.* faults shrank to 1\.", story)
    assert "reproduced the bug in 1 of 1 replay." in story
    assert "run 2 of 5" not in report
    assert re.search(r"\n! .* h1 store killed", report)
    assert "Ready to accept connections" in report
    assert "faults during the test" not in report

    for run in (failed_run, failed_run / "original"):
        assert json.loads((run / "run.json").read_text())["seed"] == 1
        files = {"scenario.toml", "history.jsonl", "verdict.json", "h1-store.log", "leader.log"}
        assert files <= {file.name for file in run.iterdir()}


def test_the_first_run_shows_its_progress(report):
    progress = r"(?s)starting run 1 of 5 \(seed 1\).* s: kill .*healing.*\(seed 1\) is invalid"
    assert re.search(progress, report)


def test_the_command_in_the_report_replays_the_run(project, report, failed_run):
    (command,) = re.findall(r"\n    (pytest .*)", report)
    with pytest.raises(faultline.Error, match=r"without its clients.*--faultline-replay"):
        project.cluster.chaos(replay=failed_run)
    output = run_pytest(project.folder, *shlex.split(command)[1:])
    assert "Run 1 of 5 was invalid" in output
    assert "shrinking" not in output


def test_the_schedule_in_the_report_is_a_failing_regression_test(project, report):
    (code,) = re.findall(r"(?s)regression test:\n\n(.*?\n    \))\n", report)
    assert "--host {leader}" in code
    with pytest.raises(AssertionError):
        exec(textwrap.dedent(code), project.names | {"faultline_cluster": project.cluster})


def test_a_schedule_does_not_pass_if_one_of_its_steps_never_ran(project, capsys):
    verdict = project.cluster.chaos(
        clients=project.names["client"],
        leader=project.names["find_leader"],
        hosts="h2",
        rate=10,
        runs=2,
        jobs=1,
        schedule=[
            (0, "pause --process client --host h2 --for 0.5"),
            (0, "kill --host {new_leader}"),
        ],
    )
    assert (bool(verdict), verdict.verdict, len(verdict.runs)) == (False, "unknown", 2)
    assert "was skipped because no new leader was elected" in verdict.reason
    assert capsys.readouterr().err.count(f"reason: {verdict.reason}") == 2


def test_a_run_is_saved_but_not_blamed_if_a_client_fails(project):
    def client(history, _host):
        for value in history.values():
            with history.add("s", value):
                pass
        raise ValueError("a bug in the client")

    with pytest.raises(faultline.Error, match="ValueError: a bug in the client") as raised:
        project.cluster.chaos(
            clients=client,
            hosts="h2",
            rate=10,
            seed=7,
            faults="loss",
            duration=1,
            interval=0.5,
            check=lambda _: False,
        )
    run = Path(raised.value.__notes__[-1].partition("(seed 7), which is saved in ")[2])
    assert json.loads((run / "verdict.json").read_text())["verdict"] == "unknown"
    assert "a bug in the client" in (run / "client-h2.log").read_text()
    assert "--loss" in (run / "scenario.toml").read_text()
    assert (run / "history.jsonl").stat().st_size


def connect(host):
    return redis.Redis(host.addresses["h1"], 7000, retry=None)


def is_up(host):
    with suppress(redis.RedisError):
        return connect(host).ping()
    return False


def use_register(history, host):
    store = connect(host)
    for value in history.values():
        with history.write("x", value):
            store.set("x", value)
        with history.read("x") as read:
            read.value = store.get("x")


def chaos(project, *steps, clients=use_register, jobs=1, **options):
    schedule = [(0, step) for step in steps]
    return project.cluster.chaos(
        clients=clients, schedule=schedule, hosts="h2", rate=10, no_answer=redis.RedisError,
        jobs=jobs, **options,
    )  # fmt: skip


def test_a_run_ends_as_soon_as_it_has_a_violation(project):
    def client(history, host):
        store = connect(host)
        with history.write("x", "kept"):
            store.set("x", "kept")
        for _ in history.values():
            with history.read("x") as read:
                read.value = store.get("x")

    steps = [(0, "kill --on-ack read --within 60"), (120, "pause")]
    verdict = project.cluster.chaos(
        clients=client, schedule=steps, hosts="h2", rate=10, no_answer=redis.RedisError
    )
    assert "not linearizable" in verdict.reason
    assert "`pause` was skipped because the run ended early" in str(verdict)


def test_a_step_can_wait_for_a_line_in_a_log(project):
    def client(history, host):
        for _ in history.values():
            with history.read("x") as read:
                read.value = connect(host).get("x")

    on_restart = "pause --host {source} --for 0.2 --on-log 'Ready to accept' --within 60"
    never = "pause --for 0.2 --on-log 'Ready to accept' --within 0.2"
    steps = [(0, "kill"), (0, on_restart), (1, never)]
    verdict = project.cluster.chaos(
        clients=client, schedule=steps, hosts="h2", rate=10, no_answer=redis.RedisError
    )
    assert verdict.reason.startswith(f"`{never}` was skipped because the event did not happen")
    faults = json.loads((verdict.run / "run.json").read_text())["given"]["faults"]
    assert [(fault["fault"], fault["host"]) for fault in faults] == [
        ("kill", "h1"),
        ("pause", "h1"),
    ]


def test_a_copy_behaves_like_the_original_and_is_removed(project, monkeypatch):
    monkeypatch.setattr(shlex, "patched", True, raising=False)
    first_run = project.folder / "first-run"
    checked = project.folder / "checked"
    folders = set()

    def client(history, host):
        assert shlex.patched
        use_register(history, host)
        with suppress(FileExistsError):  # the first run lasts until the other one has ended
            first_run.mkdir()
            poll(checked.exists, 120)

    def check(_history):
        with project.cluster.inside("h2"), redis.Redis("198.18.0.1", 7000) as store:
            folders.add(Path(store.config_get("dir")["dir"]))
        checked.touch()

    assert chaos(project, clients=client, check=check, duration=1, runs=2, jobs=2, timeout=120)
    assert sorted(folder.exists() for folder in folders) == [False, True]


def test_setup_runs_once_in_each_run_before_the_clients_and_the_leader_function(project):
    def leader(host):
        assert connect(host).get("setups") == b"1"
        return "h1"

    def client(history, host):
        leader(host)
        use_register(history, host)

    def setup(host):
        connect(host).incr("setups")

    assert chaos(project, clients=client, leader=leader, setup=setup, runs=2, duration=1)


def test_what_setup_records_is_checked_and_saved(project):
    def setup(history, host):
        with history.write("x", "initial"):
            connect(host).set("x", "initial")

    def client(history, host):
        store = connect(host)
        for _ in history.values():
            with history.read("x") as read:
                read.value = store.get("x")

    def check(history):
        first, second, *_ = history
        assert (first.process, first.value, second.process) == ("setup", "initial", "h2")

    verdict = chaos(project, "pause --for 0.3", clients=client, setup=setup, check=check)
    assert verdict
    assert project.cluster.check(run=verdict.runs[0])["evidence"]["clients"]["setup"]["answered"]


def unanswered_setup(history, _host):
    with history.write("x", 1):
        raise TimeoutError("too slow")


@pytest.mark.parametrize(
    ("setup", "message"),
    [
        (unanswered_setup, "setup could not complete `write 'x' 1`: TimeoutError: too slow"),
        (use_register, r"setup cannot use history.values\(\)"),
    ],
)
def test_the_clients_do_not_start_after_an_incomplete_setup(project, setup, message):
    with pytest.raises(faultline.Error, match=message):
        chaos(project, setup=setup, duration=1)


def test_a_failed_check_is_a_violation_that_needs_no_code_to_be_checked_again(project):
    def check(history):
        assert not list(history), "something happened"

    verdict = chaos(project, check=check, duration=1)
    assert re.fullmatch(r"the check failed at \S+search.py:\d+: something happened", verdict.reason)
    with pytest.raises(faultline.Error, match=re.escape(repr(verdict))):
        project.cluster.check(run=verdict.run)


def test_the_check_is_not_called_if_a_client_hung(project):
    def client(history, host):
        use_register(history, host)
        time.sleep(600)

    verdict = chaos(project, clients=client, check=lambda _: False, duration=1, timeout=1)
    assert verdict.verdict == "unknown"


def test_a_run_is_saved_if_the_check_is_faulty(project):
    with pytest.raises(faultline.Error, match=r"(?s)Traceback.*ZeroDivisionError") as raised:
        chaos(project, check=lambda _: 1 / 0, duration=1, runs=2)
    run = Path(raised.value.__notes__[-1].partition("run 1 of 2, which is saved in ")[2])
    assert json.loads((run / "verdict.json").read_text())["verdict"] == "unknown"


def use_queue(history, host):
    store = connect(host)
    for value in history.values():
        poll(lambda: is_up(host))  # many unanswered calls would make the check slow
        with history.call("jobs", "put", value):
            store.rpush("jobs", value)
    with history.call("jobs", "get") as get:
        get.value = store.lpop("jobs")


def test_calls_are_checked_against_the_model(project):
    verdict = chaos(project, "kill", clients=use_queue, model=Queue, check=always_passes)
    assert verdict.verdict == "invalid"
    assert re.search(r">>> .* 'jobs'.get\(\)", str(verdict))
    assert re.search(r"\n +model=Queue,\n +check=always_passes,\n", str(verdict))


def test_calls_need_no_model_if_there_is_a_check(project):
    verdict = chaos(project, clients=use_queue, check=always_passes, duration=1)
    assert verdict
    assert project.cluster.check(run=verdict.runs[0])["verdict"] == "valid"


def always_passes(_history):
    pass


@pytest.mark.parametrize(
    ("model", "message"), [(Lock, "Lock has no method"), (None, "Pass a class as `model`")]
)
def test_the_search_stops_if_the_calls_cannot_be_checked(project, model, message):
    with pytest.raises(faultline.Error, match=message) as raised:
        chaos(project, clients=use_queue, model=model, duration=1, runs=2)
    assert "run 1 of 2, which is saved in" in raised.value.__notes__[-1]


def test_a_partition_of_an_unused_port_proves_nothing(project):
    verdict = chaos(project, "partition --isolate h1 --port 7001 --for 10m", duration=1)
    assert verdict.verdict == "unknown"
    assert "--port 7001 --for 10m` did not affect a single packet" in verdict.reason
    assert "regression test" not in str(verdict)


def test_a_program_that_exits_is_a_finding_that_is_not_called_reproducible(project):
    def client(history, host):
        with history.write("x", None):
            connect(host).shutdown()
        poll(lambda: is_up(host))
        use_register(history, host)

    verdict = chaos(project, clients=client, duration=1)
    assert repr(verdict) == "invalid: h1 store ended unexpectedly: exited with status 0"
    assert "failed once, but has not been reproduced" in " ".join(str(verdict).split())
    assert "regression test" not in str(verdict)
    with pytest.raises(faultline.Error, match="invalid: h1 store ended unexpectedly"):
        project.cluster.check(run=verdict.run)


@large
def test_a_client_that_is_slow_to_reconnect_violates_availability(project):
    def client(history, host):
        store = connect(host)
        for _ in history.values():
            with history.read("x") as read:
                try:
                    read.value = store.get("x")
                except redis.ConnectionError:
                    poll(lambda: is_up(host))
                    time.sleep(3)
                    raise

    verdict = chaos(project, "kill --for 2", clients=client, availability=0.5)
    assert repr(verdict).startswith("invalid: h2 had no successful operation")
    assert "availability=0.5," in str(verdict)
    with pytest.raises(faultline.Error, match="invalid: h2 had no successful operation"):
        project.cluster.check(run=verdict.run)
