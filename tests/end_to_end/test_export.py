"""`fab top --output` writes all of a job's counts, or reports that the output is incomplete."""

import hashlib
import json
import subprocess
from contextlib import suppress

import psutil
import pytest

from tests.end_to_end.support import running_commands, shares_one_host, wait_for_job

pytestmark = [pytest.mark.cluster, shares_one_host]

#: The words to export. They take up twice as much as the agent sends ahead of a slow reader.
WORDS = sorted((hashlib.sha512(b"%d" % n).hexdigest() for n in range(60_000)), reverse=True)
LINES = ["word\tcount", "=1+1\t2", *(f"{word}\t1" for word in WORDS)]
EXPORT = ("top", "--job", "exported", "--output")


@pytest.fixture(scope="module", autouse=True)
def exported_job(one_host, public):
    (path := public / "exported.txt").write_text("\n".join(["=1+1", *WORDS, "=1+1"]))
    one_host.call("start-job", "--input", str(path), "--name", "exported", "--publish", "10")


def test_an_export_writes_all_words_by_descending_count(one_host, tmp_path):
    path = tmp_path / "words.tsv"
    answer = one_host.call(*EXPORT, str(path), "--host", "h1", "--repair")
    assert {"host": "h1", "rows": len(LINES) - 1, "complete": True}.items() <= answer.items()
    assert path.read_text().splitlines() == LINES


def test_an_export_goes_to_standard_output_if_the_path_is_a_hyphen(one_host):
    assert one_host.fab(*EXPORT, "-", "--limit", "11").stdout.splitlines() == LINES[:12]


def test_the_file_extension_selects_the_format(one_host, tmp_path):
    assert "1 word" in one_host.fab(*EXPORT, f"{tmp_path}/top.CSV", "--limit", "1").stdout
    assert (tmp_path / "top.CSV").read_text("utf-8-sig") == '"word","count"\n"\'=1+1",2\n'


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["words.xlsx"], ".tsv, .csv or .jsonl"),
        (["/nonexistent/words.tsv"], "existing directory"),
        (["-", "--json"], "--json"),
        (["-", "--each"], "--host"),
    ],
)
def test_invalid_export_options_are_refused_before_the_job_is_looked_up(one_host, options, message):
    assert message in one_host.fab("top", "--job", "none", "--output", *options, code=2).stderr


def test_a_failed_export_leaves_the_existing_file_unchanged(one_host, tmp_path):
    (path := tmp_path / "words.tsv").write_text("old")
    command = ["prlimit", "--fsize=500000", *one_host.command(*EXPORT, str(path))]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 2
    assert f"Cannot write to {path}" in done.stderr
    assert [file.read_text() for file in tmp_path.iterdir()] == ["old"]


@pytest.fixture
def blocked_export(one_host):
    """An export to a pipe, which cannot finish until the test reads the rest of its output."""
    command = one_host.command(*EXPORT, "-")
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as export:
        assert export.stdout.readline() == b"word\tcount\n"
        yield export


def test_an_export_fails_if_the_command_on_the_host_dies(one_host, blocked_export):
    # The request runs in a child of the server, or of the agent if the server was slow to respond.
    children = psutil.Process(blocked_export.pid).children(recursive=True)
    for process in [*running_commands(one_host, "h1"), *children]:
        with suppress(psutil.NoSuchProcess):
            process.kill()
    assert b"The output is incomplete" in blocked_export.communicate()[1]
    assert blocked_export.returncode == 2


def test_an_export_stops_quietly_if_its_output_pipe_is_closed(blocked_export):
    blocked_export.stdout.close()
    assert blocked_export.communicate()[1] == b""
    assert blocked_export.returncode == 141


def test_exporting_an_unfinished_or_incomplete_job_exits_with_code_1(one_host, folder, tmp_path):
    (folder / "good.txt").write_text("good")
    (folder / "bad.txt").write_bytes(b"some text " * 2000 + b"\xff")
    export = ("top", "--job", "half", "--output", f"{tmp_path}/words.jsonl")
    with one_host.hold("h1", "before-commit") as held:
        one_host.call("start-job", "--input", f"{folder}/*.txt", "--name", "half", "--no-wait")
        held.wait()
        assert "has not finished" in one_host.fab(*export, code=1).stderr
    wait_for_job(one_host, "half")
    assert "is incomplete" in one_host.fab(*export, code=1).stderr
    assert json.loads((tmp_path / "words.jsonl").read_text()) == {"word": "good", "count": 1}


@pytest.fixture(scope="module")
def reviews(one_host, public):
    """A directory whose files a job has counted, one of them through a symbolic link."""
    directory = public / "reviews"
    (directory / "in").mkdir(parents=True)
    for name in ("in/a[1].csv", "in/b.csv", "target.csv"):
        (directory / name).write_text("good tea")
    (directory / "in/counted.tsv").write_text("word\tcount\ntea\t1\n")
    (directory / "in/link.csv").symlink_to("../target.csv")
    (directory / "symbolic.csv").symlink_to("in/a[1].csv")
    (directory / "hard.csv").hardlink_to(directory / "in/b.csv")
    (directory / "alias").symlink_to("in")
    one_host.call("start-job", "--input", f"{directory}/in/*", "--name", "reviews")
    return directory


@pytest.mark.parametrize(
    "name",
    ["in/a[1].csv", "alias/a[1].csv", "symbolic.csv", "hard.csv", "target.csv", "in/counted.tsv"],
)
def test_an_export_does_not_overwrite_the_input(one_host, reviews, name, monkeypatch):
    monkeypatch.chdir(reviews)
    content = (reviews / name).read_bytes()
    assert "input of job reviews" in one_host.error("top", "--job", "reviews", "--output", name)
    assert (reviews / name).read_bytes() == content


def test_a_state_file_does_not_overwrite_the_input_of_any_job(one_host, reviews, public):
    for job, path in (("reviews", reviews / "in/b.csv"), ("exported", public / "exported.txt")):
        content = path.read_bytes()
        message = one_host.error("merge-counters", "--export", "h1", "--file", str(path))
        assert f"input of job {job}" in message
        assert path.read_bytes() == content


def test_an_earlier_output_is_overwritten_even_if_it_matches_the_input_glob(one_host, reviews):
    for _ in range(2):
        one_host.call("top", "--job", "reviews", "--output", f"{reviews}/in/counts.csv")
        one_host.call(
            "merge-counters", "--job", "reviews", "--export", "h1", "--file", f"{reviews}/in/state"
        )


def test_only_exports_are_overwritten_if_the_hosts_cannot_list_the_input(one_host, folder):
    """The hosts do not list the files of a stream that may have dropped some."""
    (folder / "a.csv").write_text("good tea")
    options = ("--name", "unlisted", "--rate", "10", "--policy", "shed")
    one_host.call("stream", "--input", f"{folder}/*", *options)
    export = ("top", "--job", "unlisted", "--output")
    assert "input of job unlisted" in one_host.error(*export, f"{folder}/a.csv")
    for name in ("top.tsv", "top.csv", "top.jsonl") * 2:
        one_host.call(*export, f"{folder}/{name}")
