"""Starting jobs: attaching, what is refused, what cannot be completed."""

from __future__ import annotations

import os
from collections import Counter
from pathlib import Path

import pytest

from tests.end_to_end.conftest import Corpus
from tests.end_to_end.support import (
    admin,
    answer_of,
    count_of,
    job_files,
    jobs_on_disk,
    same,
    start,
    stopped,
    until,
    workers,
)
from tests.netns import TestCluster
from wc.backends.redis import keys

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("counting")]

REFUSED = {
    "no match": (["--input", "{folder}/*.none"], "No files match {folder}/*.none"),
    "a folder": (["--input", "{folder}"], "{folder} is a directory. Use a glob"),
    "one unreadable": (
        ["--input", "{folder}/*.txt"],
        "1 of 2 inputs cannot be read:\n  {folder}/closed.txt is not readable by the worker user",
    ),
    "a folder that is not there": (
        ["--input", "{folder}/nowhere/*.txt"],
        "No files match {folder}/nowhere/*.txt",
    ),
    "a closed folder": (["--input", "{folder}/closed/*.txt"], "cannot access {folder}/closed"),
    "a file in a closed folder": (
        ["--input", "{folder}/closed/a.txt"],
        "cannot access {folder}/closed",
    ),
    "a closed folder below": (["--input", "{folder}/**/a.txt"], "cannot access {folder}/closed"),
    "folders some closed": (["--input", "{folder}/*/a.txt"], "cannot access {folder}/closed"),
    "a dangling link": (["--input", "{folder}/*.link"], "{folder}/dangling.link: No such file"),
    "a device": (["--input", "/dev/null"], "/dev/null is not a regular file"),
    "tokenizer": (
        ["--input", "{folder}/open.txt", "--tokenizer", "words"],
        "--tokenizer must be one of whitespace, letters, tweets-csv, got 'words'",
    ),
    "encoding errors": (
        ["--input", "{folder}/open.txt", "--encoding-errors", "ignore"],
        "--encoding-errors must be one of strict, replace, got 'ignore'",
    ),
    "encoding": (["--input", "{folder}/open.txt", "--encoding", "hex"], "a text encoding such as"),
    "column": (["--input", "{folder}/open.txt", "--column", "a"], "Add --tokenizer tweets-csv"),
    "split size": (
        ["--input", "{folder}/open.txt", "--split-size", "0"],
        "--split-size must be 'auto' or a size between 1B and 1024GiB",
    ),
    "publish": (
        ["--input", "{folder}/open.txt", "--publish", "0"],
        "'all' or an integer of at least 1, got '0'",
    ),
    "publish in words": (["--input", "{folder}/open.txt", "--publish", "few"], "got 'few'"),
    "publish of what is there": (["--update", "--name", "x", "--publish", "9"], "--publish cannot"),
    "replace": (["--input", "{folder}/open.txt", "--replace"], "--replace requires --name"),
    "top": (["--input", "{folder}/open.txt", "--top", "-1"], "--top must be 'all' or"),
    "a path for a name": (["--input", "{folder}/open.txt", "--name", "../x"], "job name '../x'"),
    "a long name": (["--input", "{folder}/open.txt", "--name", "x" * 65], "1 to 64 letters"),
    "empty input": (["--input", ""], "--input '' is not a valid glob"),
    "no input": (["--split-size", "1MB"], "--input is required"),
    "repair": (["--repair", "never"], "--repair must be one of auto, manual, got 'never'"),
    "nothing to attach to": (["--name", "unheard-of"], "no job 'unheard-of' to attach to"),
}


@pytest.mark.parametrize("case", REFUSED)
def test_refused(cluster: TestCluster, folder: Path, case: str) -> None:
    """Expect exit 2, a message that says what to do, no traceback, and nothing left behind."""
    arguments, message = REFUSED[case]
    (folder / "open.txt").write_text("a b")
    (folder / "closed.txt").write_text("c")
    (folder / "closed.txt").chmod(0)
    (folder / "dangling.link").symlink_to("nowhere")
    (folder / "closed").mkdir(mode=0o700)
    (folder / "closed/a.txt").write_text("d")
    before = jobs_on_disk(cluster)
    known = set(admin(cluster, "h1").hkeys(keys.REGISTRY))
    done = cluster.fab("start-job", *(a.format(folder=folder) for a in arguments), code=2)
    assert message.format(folder=folder) in done.stderr
    for sign in ("Traceback", "Errno", "Error:"):
        assert sign not in done.stderr
    assert done.stdout == ""
    assert jobs_on_disk(cluster) == before
    # A replica that an earlier test emptied may be told of its jobs only now.
    new = set(admin(cluster, "h1").hkeys(keys.REGISTRY)) - known
    assert {name.decode() for name in new} <= before


def test_a_known_name_attaches_if_it_is_the_same_job(cluster: TestCluster, folder: Path) -> None:
    (folder / "a.txt").write_text("a b a")
    (folder / "b.txt").write_text("c")
    given = ["--name", "known", "--input", f"{folder}/a.txt"]
    first = cluster.fab("start-job", *given)
    assert "job known: started" in first.stdout
    for again in (given, ["--name", "known"]):
        assert "job known: attached" in cluster.fab("start-job", *again).stdout
    for other, named in (
        (["--input", f"{folder}/b.txt"], f"{folder}/a.txt"),
        (["--input", f"{folder}/a.txt", "--tokenizer", "letters"], "--tokenizer whitespace"),
        (["--input", f"{folder}/a.txt", "--publish", "all"], "publish auto"),
    ):
        refused = cluster.fab("start-job", "--name", "known", *other, code=2).stderr
        assert "'known' already exists with different settings" in refused
        assert named in refused
        assert "another --name" in refused
    for mode in ((), ("--update",)):
        existing = ("start-job", "--name", "known", *mode)
        assert "whitespace" in cluster.fab(*existing, "--tokenizer", "letters", code=2).stderr
        assert "--split-size is ignored" in cluster.fab(*existing, "--split-size", "1MB").stderr
    assert cluster.json("top", "--job", "known")["words"] == [["a", 2], ["b", 1]]
    # If the file has changed since, expect the old result not to pass for that of the new file
    (folder / "a.txt").write_text("a new one")
    answer = cluster.json("start-job", *given, code=1)
    assert (answer["attached"], answer["words"]) == (True, [["a", 2], ["b", 1]])
    assert answer["files"] == {"new": 0, "changed": 1, "deleted": 0, "maybe_changed": 0}
    said = cluster.fab("start-job", *given, code=1)
    assert "already finished, so nothing was counted" in said.stdout
    assert "out of date (1 changed file)" in said.stderr
    assert cluster.json("start-job", *given, "--no-wait", code=1)["files"]["changed"] == 1
    # If the job is replaced, expect the new one under its name
    replaced = cluster.json("start-job", *given, "--replace")
    assert sorted(replaced["words"]) == [["a", 1], ["new", 1], ["one", 1]]
    assert replaced["attached"] is False
    assert cluster.json("start-job", *given)["words"] == replaced["words"]


def test_spreadsheet_exports_in_other_encodings(cluster: TestCluster, folder: Path) -> None:
    # Given Excel's "Unicode text", with a title and an empty row
    table = "Survey\t\r\ntext\tRéponse\r\nx\tcafé café\r\n\t\r\n"
    first, second = folder / "a.tsv", folder / "b.tsv"
    first.write_text(table, "utf-16")
    given, skipped = ("--input", f"{folder}/*.tsv"), {"title_rows": 1, "empty_rows": 1}
    # If it is counted as plain text, expect a hint
    assert "--tokenizer tweets-csv" in cluster.json("start-job", *given)["hint"]
    # If one column is counted, expect its words and a note about the other rows
    options = ("--tokenizer", "tweets-csv", "--column", "Réponse", "--encoding", "cp1252")
    answer = cluster.json("start-job", "--name", "survey", *given, *options)
    assert (answer["words"], answer["skipped_rows"]) == ([["café", 2]], {str(first): skipped})
    # If a file is added, expect the job's options to apply, and others to be rejected
    second.write_text(table, "cp1252")
    update = ("start-job", "--name", "survey", "--update")
    assert "--encoding cp1252" in cluster.fab(*update, "--encoding", "cp850", code=2).stderr
    answer = cluster.json(*update)
    assert (answer["words"], answer["skipped_rows"]) == ([["café", 4]], {str(second): skipped})
    assert cluster.json("verify", "--job", "survey")["verdict"] == "valid"


def test_another_file_of_the_same_size_and_time(cluster: TestCluster, folder: Path) -> None:
    file, other = folder / "a.txt", folder / "other"
    file.write_text("red apples")
    other.write_text("big lemons")
    for path in (file, other):
        os.utime(path, (1, 1))
    given = ("--name", "fruit", "--input", str(file))
    cluster.json("start-job", *given)
    # If another file takes its place, expect no verdict on the replicas, and nothing to fail, as a
    # new mode would look the same
    other.replace(file)
    verdict = cluster.json("verify", "--job", "fruit", code=2)
    assert verdict["verdict"] == "unknown"
    assert f"{file} may have changed" in verdict["reason"]
    assert cluster.json("start-job", *given)["files"]["maybe_changed"] == 1
    # If the job is updated, expect the new words, and no change after that
    updated = cluster.json("start-job", "--name", "fruit", "--update")
    assert sorted(updated["words"]) == [["big", 1], ["lemons", 1]]
    again = cluster.json("start-job", "--name", "fruit", "--update")
    assert set(again["files"].values()) == {0}


def test_a_job_that_runs_while_nobody_watches(cluster: TestCluster, bible: Corpus) -> None:
    """Given workers that stand still. Expect --no-wait to return all the same, and every command
    to say that the job is not complete; then, when they go on, attaching to see it through."""
    with stopped(workers(cluster)):
        begun = cluster.json("start-job", "--input", bible.glob, "--name", "unwatched", "--no-wait")
        assert begun == {"job": "unwatched", "attached": False}
        proof = cluster.json("verify", "--job", "unwatched", code=2)
        assert proof["verdict"] == "unknown"
        assert "has not finished" in proof["reason"]
        assert cluster.json("top", "--job", "unwatched")["complete"] is False
        assert cluster.json("status", "--job", "unwatched")["job"]["complete"] is False
        watcher = start(cluster, "--name", "unwatched", "--json", "--top", "all")
    assert same(count_of(answer_of(watcher)), bible.counts)
    assert cluster.json("verify", "--job", "unwatched")["verdict"] == "valid"


def test_input_that_is_not_text_is_given_up_and_named(cluster: TestCluster, folder: Path) -> None:
    """Expect exit 1, the split and file named, the rest counted; verify cannot tell."""
    (folder / "good.txt").write_text("good words")
    # Given a file that is text where planning looks
    (folder / "bad.txt").write_bytes(b"some text, then " * 1000 + b"\xff")
    done = cluster.fab("start-job", "--input", f"{folder}/*.txt", "--name", "bad", "--json", code=1)
    assert "job bad: incomplete" in done.stderr
    assert "1 split failed:" in done.stderr
    assert f"{folder}/bad.txt" in done.stderr
    answer = cluster.json("top", "--job", "bad")
    assert answer["complete"] is False
    assert Counter(dict(answer["words"])) == Counter(["good", "words"])
    status = cluster.json("status", "--job", "bad")
    assert status["job"]["complete"] is False
    ((dot, error),) = status["job"]["dead"].items()
    assert dot in done.stderr
    assert f"{folder}/bad.txt" in error["error"]
    proof = cluster.json("verify", "--job", "bad", code=2)
    assert (proof["verdict"], proof["reason"]) == (
        "unknown",
        f"The job is incomplete because 1 split failed. Split {dot}: {error['error']}",
    )


def test_input_that_changes_during_the_job(cluster: TestCluster, folder: Path) -> None:
    """Given a file that grows after the job began. Expect its split to fail with that reason."""
    for name in ("grows", "stays"):
        (folder / f"{name}.txt").write_text("a b c")
    with stopped(workers(cluster)):
        cluster.fab("start-job", "--input", f"{folder}/*.txt", "--name", "grown", "--no-wait")
        with (folder / "grows.txt").open("a") as out:
            out.write(" d")
    done = cluster.fab("start-job", "--name", "grown", code=1)
    assert "job grown: incomplete" in done.stdout
    assert f"{folder}/grows.txt" in done.stdout
    assert "changed" in done.stdout
    assert f"{folder}/stays.txt" not in done.stdout


def test_status_and_top_find_the_latest_job(cluster: TestCluster, folder: Path) -> None:
    (folder / "a.txt").write_text("latest")
    shown = cluster.fab("start-job", "--input", f"{folder}/a.txt").stdout
    name = shown.split()[1].rstrip(":")
    until(lambda: len(job_files(cluster, name, "outcome.json")) == 3)
    assert cluster.json("top")["job"] == name
    assert cluster.json("status")["job"]["name"] == name
    assert cluster.json("verify")["job"] == name
