"""The planner refuses Git LFS pointers, repeated column names and inputs such as /dev/stdin."""

import gzip
import os

import pytest

from tests.wc.mapreduce import project
from tests.wc.mapreduce.word_counts import count
from wc.inputs.expand import InputError, expand_all
from wc.jobs.job_options import Reading

POINTER = f"version https://git-lfs.github.com/spec/v1\noid sha256:{'7a' * 32}\nsize 48211077\n"
COMMENT = Reading("whitespace", column="Comment", by_field=True)
TWEETS = Reading("tweets-csv", column="Comment")
APP = project.MAP + project.REDUCE


def plan(path, reading):
    return expand_all([str(path)], reading)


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
def test_a_repeated_column_is_refused_except_by_tweets_csv(tmp_path, content):
    path = tmp_path / "tickets"
    path.write_bytes(content)
    with pytest.raises(InputError, match=f"{path} has several columns named 'Comment'.*--column"):
        plan(path, COMMENT)
    assert plan(path, TWEETS)


def test_an_unclear_header_is_refused_unless_tweets_csv_can_read_it_like_pandas(tmp_path):
    path = tmp_path / "a"
    path.write_text("Export,Comment,all\n\nid,user,Comment\n1,ann,hi there\n")
    with pytest.raises(InputError, match=r"Lines 1 and 3 both look like a header.*--column"):
        plan(path, COMMENT)
    assert plan(path, TWEETS)

    path.write_text("Report\n" + path.read_text())
    with pytest.raises(InputError, match="header"):
        plan(path, TWEETS)


@pytest.mark.parametrize(
    "content",
    [
        "Format,Comment\nComment,2024\ntea,5\noak,7\n",
        "Format,Comment\nComment,2024\ngreen tea,yes\n",
        "Format,comment,all\nComment,2023,2024\ngreen tea,5,6\n",
        "Format,Comment\nComment,label\ngreen tea,label\n",
    ],
)
def test_a_title_as_wide_as_the_header_is_not_taken_for_it(tmp_path, content):
    (tmp_path / "a").write_text(content)
    with pytest.raises(InputError, match="Lines 1 and 2 both look like a header"):
        plan(tmp_path / "a", COMMENT)


@pytest.mark.parametrize("rows", ["2,image,", "2,voice note,", "2,voice note,\n3,Comment,ok"])
def test_a_category_with_the_name_of_the_column_is_not_taken_for_a_header(tmp_path, rows):
    (tmp_path / "a").write_text(f"id,type,Comment\n1,Comment,hi\n{rows}\n")
    assert plan(tmp_path / "a", COMMENT)


def test_a_stray_quote_in_the_first_records_is_refused_before_the_job_starts(tmp_path):
    (tmp_path / "a").write_text('id\tComment\n1\t"oak\n2\telm\n3\tash 5"\n')
    with pytest.raises(InputError, match=r"line 2\b.*--quoting none"):
        plan(tmp_path / "a", COMMENT)


@pytest.mark.parametrize("header", ["Label,Label,Comment", "Key,Comment,comment", "Comment,,"])
def test_other_columns_may_have_any_names(tmp_path, header):
    (tmp_path / "a").write_text(f"{header}\n1,2,3\n")
    assert plan(tmp_path / "a", COMMENT)


def test_identical_names_are_not_offered_as_a_choice(tmp_path):
    (tmp_path / "a").write_text("COMMENT,COMMENT\na,b\n")
    with pytest.raises(InputError, match="different names"):
        plan(tmp_path / "a", COMMENT)


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("large.txt", POINTER),
        ("large.txt.gz", POINTER),
        ("windows.txt", POINTER.replace("\n", "\r\n")),
        ("extension.txt", POINTER.replace("oid", f"ext-0-crypt sha256:{'0' * 64}\noid")),
    ],
)
@pytest.mark.parametrize("reading", [Reading(), COMMENT, TWEETS])
def test_an_lfs_pointer_is_refused(tmp_path, name, content, reading):
    (tmp_path / name).write_text(content)
    with pytest.raises(InputError, match=f"{name} is a Git LFS pointer.*`git lfs pull`"):
        plan(tmp_path / name, reading)


def test_text_that_quotes_a_pointer_is_accepted(tmp_path):
    (tmp_path / "a").write_text(f"{POINTER}\nThis is what a pointer looks like.\n")
    assert plan(tmp_path / "a", Reading())


def test_map_reduce_refuses_a_pointer(tmp_path):
    assert "in is a Git LFS pointer" in project.run(tmp_path, APP, text=POINTER, code=2)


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
