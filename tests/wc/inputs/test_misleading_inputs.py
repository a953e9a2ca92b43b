"""The planner reports Git LFS pointers, repeated column names and inputs such as /dev/stdin."""

import gzip
import os

import msgspec
import pytest

from faultline.cluster.jobs.inputs import input_notes
from faultline_common.reporting.result import Listener
from tests.wc.mapreduce import project
from tests.wc.mapreduce.word_counts import count
from wc.inputs.csv_check import SEARCHED_FILES
from wc.inputs.expand import InputError, expand_all
from wc.jobs.input_findings import Findings
from wc.jobs.job_options import Reading

POINTER = f"version https://git-lfs.github.com/spec/v1\noid sha256:{'7a' * 32}\nsize 48211077\n"
COMMENT = Reading("whitespace-3", column="Comment", by_field=True)
TWEETS = Reading("tweets-csv-4", column="Comment")
APP = project.MAP + project.REDUCE


def findings_for(pattern, reading):
    """Return the findings as the controller receives them from a host."""
    on_host = Findings()
    expand_all([str(pattern)], reading, on_host)
    findings = Findings()
    findings.merge(msgspec.to_builtins(on_host))
    return findings


def report(findings):
    listener = Listener()
    notes = input_notes.report(findings, listener)
    return notes, "\n".join(listener.warnings)


@pytest.mark.parametrize("reading", [COMMENT, TWEETS])
@pytest.mark.parametrize(
    "content",
    [
        b"Key,Comment,Comment\n1,a,b\n",
        b'"Comment";Key;Comment\r\na;1;b\r\n',
        b"Key,Comment, Comment\n1,a, b\n",
        b"Tickets\nKey,Comment,Comment\n1,a,b\n",
        b"Comment," + b"Field," * 2000 + b"Comment\na" + b"," * 2001 + b"b\n",
        "Comment\tComment\na\tb\n".encode("utf-16"),
        gzip.compress(b"Key,Comment,Comment\n1,a,b\n"),
    ],
    ids=["plain", "quoted", "padded", "title", "wide", "utf-16", "gzip"],
)
def test_a_repeated_column_is_reported(tmp_path, content, reading):
    path = tmp_path / "tickets"
    path.write_bytes(content)
    notes, warnings = report(findings_for(path, reading))
    assert notes["repeated_columns"] == {str(path): "Comment"}
    assert str(path) in warnings
    assert "different names" in warnings


@pytest.mark.parametrize("header", ["Label,Label,Comment", "Key,Comment,comment", "Comment,,"])
def test_other_columns_may_have_any_names(tmp_path, header):
    (tmp_path / "a").write_text(f"{header}\n1,2,3\n")
    assert report(findings_for(tmp_path / "a", COMMENT)) == ({}, "")


def test_identical_names_are_not_offered_as_a_choice(tmp_path):
    (tmp_path / "a").write_text("COMMENT,COMMENT\na,b\n")
    with pytest.raises(InputError, match="different names"):
        findings_for(tmp_path / "a", COMMENT)


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("large.txt", POINTER),
        ("large.txt.gz", POINTER),
        ("windows.txt", POINTER.replace("\n", "\r\n")),
        ("extension.txt", POINTER.replace("oid", f"ext-0-crypt sha256:{'0' * 64}\noid")),
    ],
)
def test_an_lfs_pointer_is_reported_however_many_files_precede_it(tmp_path, name, content):
    for number in range(3 * SEARCHED_FILES):
        (tmp_path / str(number)).write_text("word")
    (tmp_path / name).write_text(content)
    notes, warnings = report(findings_for(tmp_path / "*", Reading()))
    assert notes == {"lfs_pointers": [f"{tmp_path}/{name}"]}
    assert name in warnings
    assert "`git lfs pull`" in warnings


def test_text_that_quotes_a_pointer_is_not_reported(tmp_path):
    (tmp_path / "a").write_text(f"{POINTER}\nThis is what a pointer looks like.\n")
    assert report(findings_for(tmp_path / "a", Reading())) == ({}, "")


@pytest.mark.parametrize("reading", [COMMENT, TWEETS])
def test_a_pointer_in_place_of_a_table_is_refused_as_a_pointer(tmp_path, reading):
    (tmp_path / "a.csv").write_text(POINTER)
    with pytest.raises(InputError, match=r"a\.csv is a Git LFS pointer"):
        findings_for(tmp_path / "a.csv", reading)


def test_map_reduce_warns_about_a_pointer(tmp_path):
    project.run(tmp_path, APP, text=POINTER, warns=[f"{tmp_path}/in is a Git LFS pointer"])


@pytest.mark.parametrize(
    ("content", "reading", "key"),
    [(POINTER, Reading(), "lfs_pointers"), ("Comment,Comment\na,b\n", COMMENT, "repeated_columns")],
)
def test_warnings_are_abridged_and_an_update_only_has_those_for_its_files(
    tmp_path, content, reading, key
):
    for name in "abcdefg":
        (tmp_path / name).write_text(content)
    findings = findings_for(tmp_path / "*", reading)
    notes, warnings = report(findings)
    assert len(notes[key]) == 7
    assert "2 other files" in warnings

    notes, _ = report(findings.about({f"{tmp_path}/g"}))
    assert list(notes[key]) == [f"{tmp_path}/g"]


def test_an_update_keeps_the_warnings_about_file_urls(tmp_path):
    (tmp_path / "a").write_text(POINTER)
    url = f"file://{tmp_path}/a"
    assert findings_for(url, Reading()).about({url}).lfs_pointers


@pytest.fixture
def descriptor(tmp_path):
    """The file descriptor of a regular file, as a shell passes it for `< FILE`."""
    (tmp_path / "redirected").write_text("heron")
    with (tmp_path / "redirected").open() as file:
        yield file.fileno()


@pytest.mark.parametrize(
    "pattern",
    [
        "/dev/stdin",
        "file:///dev/stdin",
        "/dev/fd/{}",
        "/dev/fd/9999",  # A host does not have the descriptor of the controller's `<(COMMAND)`.
        "/dev/fd/*",
        "/proc/self/fd/{}",
        "/proc/thread-self/fd/{}",
    ],
)
def test_a_file_descriptor_is_refused(descriptor, pattern):
    with pytest.raises(InputError, match="workers are separate processes"):
        expand_all([pattern.format(descriptor)], Reading(), none_ok=True)


def test_a_link_to_a_file_descriptor_is_refused(tmp_path, descriptor):
    (tmp_path / "link").symlink_to(f"/dev/fd/{descriptor}")
    assert "separate processes" in count(tmp_path / "link", tmp_path / "out", code=2)


def test_only_the_sequential_engine_reads_a_redirected_file(tmp_path, descriptor):
    path = f"/dev/fd/{descriptor}"
    message = project.run(tmp_path, APP, "--engine=processes", input=path, code=2)
    assert "separate processes" in message
    assert project.run(tmp_path, APP, input=path) == "heron\t1\n"


def test_a_pipe_is_refused_because_it_cannot_be_read_again(tmp_path):
    os.mkfifo(tmp_path / "fifo")
    with pytest.raises(InputError, match="pipe can only be read once"):
        expand_all([f"{tmp_path}/fifo"], Reading())
