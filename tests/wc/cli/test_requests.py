"""`python -m wc` builds a request from its options and its standard input."""

import io
import json
import subprocess
import sys

import pytest

from wc.cli.main import main
from wc.host import config
from wc.jobs.manifests.manifest import InputFile
from wc.jobs.tasks import Tasks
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


ROW = ["/a", 1, 2, "none", False]
REQUESTS = {
    "repair --job=--check --source h1 --source h2": ReadRepair(job="--check", source=["h1", "h2"]),
    "activate --job job --revision 0 --created .5": ActivateJob(job="job", revision=0, created=0.5),
    "top --limit 0": ReadTop(limit=0),
    "top --groups --repair": StreamTop(groups=True, repair=True),
    "recount --out /a --sum h1 h2": Recount(out="/a", sum=["h1", "h2"]),
}


@pytest.mark.parametrize(("command", "expected"), REQUESTS.items(), ids=REQUESTS)
def test_options_become_fields(send, command, expected):
    assert send(command.split(), "") == (0, [expected])


@pytest.mark.parametrize(
    ("command", "document", "expected"),
    [
        ("count", ["", "-", "\udc80"], CountWords(words=["", "-", "\udc80"])),
        (
            "revise --job job",
            {"revision": 1, "retracted": [], "files": [ROW]},
            PrepareRevision(job="job", revision=1, retracted=[], files=[ROW]),
        ),
        ("check-app", {"tasks": TASKS.to_builtins()}, CheckApp(tasks=TASKS)),
        (
            "check-app",
            {"tasks": TASKS.to_builtins(), "files": [ROW]},
            CheckCombiner(tasks=TASKS, files=[InputFile(*ROW)]),
        ),
    ],
)
def test_standard_input_becomes_fields(send, command, document, expected):
    assert send(command.split(), json.dumps(document)) == (0, [expected])


@pytest.mark.parametrize(
    ("stdin", "cause"),
    [("", "not valid JSON"), ("[]", "Expected `object`"), ('{"revision": 1}', "files, retracted")],
)
def test_invalid_standard_input_is_explained(send, capsys, stdin, cause):
    assert send(["revise", "--job=job"], stdin) == (1, [])
    assert cause in capsys.readouterr().err


def test_declaring_the_requests_does_not_import_the_redis_client():
    check = "import sys, wc.cli.main; sys.exit('redis' in sys.modules)"
    subprocess.run([sys.executable, "-c", check], check=True)
