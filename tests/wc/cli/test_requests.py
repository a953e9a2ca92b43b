"""A request survives its trip through the command line."""

import io
import subprocess
import sys

import pytest

from wc.cli.main import main
from wc.host import config
from wc.jobs.manifests.manifest import InputFile
from wc.jobs.tasks import Tasks
from wc.requests.input_requests import ListFiles, PlanFiles
from wc.requests.job_requests import ActivateJob, PrepareRevision
from wc.requests.map_reduce_requests import CheckApp, CheckCombiner
from wc.requests.replica_requests import ReadRepair
from wc.requests.word_count_request import COMMANDS
from wc.requests.word_requests import CountWords, ReadTop, Recount, StreamTop

TASKS = Tasks("map", "app.py", "source", {}, "lines", 1, "/folder", "/output")


@pytest.fixture
def send(monkeypatch, tmp_path):
    """Run `python -m wc`, and return its exit code and the requests that it would have answered."""
    received = []
    for kinds in COMMANDS.values():
        for kind in kinds:
            monkeypatch.setattr(kind, "run", lambda self, _: received.append(self))
    monkeypatch.setattr(
        config, "load", lambda _: type("Config", (), {"host": "", "jobs": tmp_path})
    )
    monkeypatch.setattr("wc.hold_points.enable", lambda _: None)
    monkeypatch.setattr("gc.disable", lambda: None)

    def send(words, stdin):
        monkeypatch.setattr(sys, "stdin", io.StringIO(stdin))
        return main([*words, "--config", "wc.json"]), received

    return send


@pytest.mark.parametrize(
    "sent",
    [
        ReadRepair(job="--check", source=["h1", "h2"]),
        ActivateJob(job="job", revision=0, created=0.1 + 0.2),
        ReadTop(limit=0),
        StreamTop(groups=True, repair=True),
        CountWords(words=["", "-", "\udc80"]),
        Recount(out="/a b", sum=("h1", "h2")),
        PrepareRevision(job="job", revision=1, retracted=[], files=[["/a", 1, 2, "none", False]]),
        CheckApp(tasks=TASKS),
        CheckCombiner(tasks=TASKS, files=[InputFile("/a", 1, 2, "none", False, False)]),
    ],
    ids=lambda sent: type(sent).__name__,
)
def test_the_host_receives_the_request_that_was_sent(send, sent):
    code, [received] = send(*sent.command_line())
    assert (code, type(received)) == (0, type(sent))
    assert vars(received) == {k: [*v] if type(v) is tuple else v for k, v in vars(sent).items()}


@pytest.mark.parametrize(
    ("stdin", "cause"),
    [("", "not valid JSON"), ("[]", "Expected `object`"), ('{"revision": 1}', "files, retracted")],
)
def test_invalid_standard_input_is_explained(send, capsys, stdin, cause):
    assert send(["revise", "--job=job"], stdin) == (1, [])
    assert cause in capsys.readouterr().err


@pytest.mark.parametrize(
    "sent",
    [
        PlanFiles(input="https://example.org/a?token=secret"),
        ListFiles(job="j", input="secret" * 30000),
    ],
    ids=["secret", "too long"],
)
def test_globs_that_cannot_be_arguments_are_sent_on_standard_input(sent):
    words, stdin = sent.command_line()
    assert "secret" in stdin
    assert "secret" not in " ".join(words)


def test_declaring_the_requests_does_not_import_the_redis_client():
    check = "import sys, wc.cli.main; sys.exit('redis' in sys.modules)"
    subprocess.run([sys.executable, "-c", check], check=True)
