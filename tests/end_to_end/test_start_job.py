"""Starting a job, attaching to it, and reporting input that cannot be counted."""

import gzip
from collections import Counter

import pytest

from tests.end_to_end.support import (
    admin,
    count_of,
    in_background,
    jobs_on_disk,
    shares_one_host,
    write_texts,
)
from wc.backends.redis import keys

pytestmark = [pytest.mark.cluster, shares_one_host]

OPEN = "--input {folder}/open.txt"
#: Invalid uses of `start-job`. Each has the arguments and a part of the expected error message.
INVALID = {
    "no match": ("--input {folder}/*.none", "No files match {folder}/*.none"),
    "directory": ("--input {folder}", "{folder} is a directory. Use a glob"),
    "unreadable file": (
        "--input {folder}/*.txt",
        "1 of 2 inputs cannot be read:\n  {folder}/closed.txt is not readable by the worker user",
    ),
    "missing directory": ("--input {folder}/none/*.txt", "No files match {folder}/none/*.txt"),
    "glob in a closed directory": ("--input {folder}/closed/*", "cannot access {folder}/closed"),
    "file in a closed directory": ("--input {folder}/closed/a", "cannot access {folder}/closed"),
    "** matches a closed directory": ("--input {folder}/**/a", "cannot access {folder}/closed"),
    "* matches a closed directory": ("--input {folder}/*/a", "cannot access {folder}/closed"),
    "dangling link": ("--input {folder}/*.link", "{folder}/dangling.link: No such file"),
    "device": ("--input /dev/null", "/dev/null is not a regular file"),
    "tokenizer": (
        f"{OPEN} --tokenizer words",
        "--tokenizer must be one of whitespace, letters, tweets-csv, got 'words'",
    ),
    "encoding errors": (
        f"{OPEN} --encoding-errors ignore",
        "--encoding-errors must be one of strict, replace, got 'ignore'",
    ),
    "encoding": (f"{OPEN} --encoding hex", "a text encoding such as"),
    "quoting of plain text": (f"{OPEN} --quoting none", "to count with --column"),
    "split size": (
        f"{OPEN} --split-size 0",
        "--split-size must be 'auto' or a size between 1B and 1024GiB",
    ),
    "publish zero": (f"{OPEN} --publish 0", "'all' or an integer of at least 1, got '0'"),
    "publish not a number": (f"{OPEN} --publish few", "got 'few'"),
    "publish with update": ("--update --name x --publish 9", "--publish cannot"),
    "force alone": (f"{OPEN} --force", "--force requires --update or --replace"),
    "replace without a name": (f"{OPEN} --replace", "--replace requires --name"),
    "negative top": (f"{OPEN} --top -1", "--top must be 'all' or"),
    "name is a path": (f"{OPEN} --name ../x", "job name '../x'"),
    "name too long": (f"{OPEN} --name {'x' * 65}", "1 to 64 letters"),
    "empty input": ("--input ", "--input '' is not a valid glob"),
    "no input": ("--split-size 1MB", "--input is required"),
    "repair": ("--repair never", "--repair must be one of auto, manual, got 'never'"),
    "unknown job": ("--name unheard-of", "no job 'unheard-of' to attach to"),
}


@pytest.mark.parametrize("case", INVALID)
def test_an_invalid_job_is_refused_and_leaves_nothing_behind(one_host, folder, case):
    arguments, expected = (text.format(folder=folder) for text in INVALID[case])
    write_texts(folder, open="a b", closed="c")
    (folder / "closed.txt").chmod(0)
    (folder / "dangling.link").symlink_to("nowhere")
    (folder / "closed").mkdir(mode=0o700)
    (folder / "closed/a").write_text("d")
    client = admin(one_host, "h1")
    before = jobs_on_disk(one_host), set(client.hkeys(keys.REGISTRY))

    message = one_host.error("start-job", *arguments.split(" "))

    assert expected in message
    for python_error in ("Traceback", "Errno", "Error:"):
        assert python_error not in message
    assert (jobs_on_disk(one_host), set(client.hkeys(keys.REGISTRY))) == before


def test_a_recursive_glob_counts_compressed_empty_and_oddly_named_files(one_host, folder):
    texts = {
        "plain.txt": "a b a\n",
        "one/zipped": "naïve café " + " ".join(map(str, range(10_000))),
        "one/two/two [members].gz": "b b\n",
        "one/two/three/empty.txt": "",
        "one/two/three/*.txt": "the end",
        "one/two/ four.txt": "\u3000wide\u2003space\u00a0a",
    }
    expected = Counter()
    for name, text in texts.items():
        path = folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        data = text.encode()
        if name == "one/zipped":
            data = gzip.compress(data)
        elif name.endswith(".gz"):
            data = gzip.compress(data[:2]) + gzip.compress(data[2:])
        path.write_bytes(data)
        expected.update(text.split())
    answer = one_host.call("start-job", "--input", f"{folder}/**", "--name", "odd", "--top", "all")
    assert count_of(answer) == expected
    assert one_host.call("verify", "--job", "odd")["words"] == len(expected)


@pytest.fixture(scope="module")
def known(one_host, public):
    """The --input options of a finished job named "known"."""
    (folder := public / "known").mkdir(mode=0o755)
    write_texts(folder, a="a b a", b="c")
    inputs = ("--input", f"{folder}/{{a,b}}.txt", "--input", f"{folder}/b.*")
    assert "job known: started" in one_host.fab("start-job", "--name", "known", *inputs).stdout
    return inputs


def test_repeating_start_job_attaches_to_the_existing_job(one_host, known):
    shown = one_host.fab("start-job", "--name", "known", *known).stdout
    assert "job known: attached" in shown
    assert "already finished, so nothing was counted" in shown
    assert "nothing was counted" not in one_host.fab("start-job", "--name", "known").stdout


@pytest.mark.parametrize("mode", [(), ("--update",)], ids=["attach", "update"])
def test_an_existing_job_keeps_its_split_size_and_tokenizer(one_host, known, mode):
    command = ("start-job", "--name", "known", *mode)
    assert "--split-size is ignored" in one_host.fab(*command, "--split-size", "1MB").stderr
    assert "whitespace" in one_host.error(*command, "--tokenizer", "letters")


def test_a_job_name_cannot_be_reused_with_different_settings(one_host, known, public):
    folder = public / "known"
    for options, original in (
        (known[:2], f"(input '{folder}/a.txt {folder}/b.txt {folder}/b.*')"),
        ((*known, "--tokenizer", "letters"), "--tokenizer whitespace"),
        ((*known, "--publish", "all"), "publish auto"),
    ):
        message = one_host.error("start-job", "--name", "known", *options)
        assert "'known' already exists with different settings" in message
        assert original in message
        assert "another --name" in message
    assert count_of(one_host.call("top", "--job", "known")) == {"a": 2, "b": 1, "c": 1}


def test_attaching_to_a_job_fails_if_its_files_have_changed(one_host, folder):
    """Attaching works again once `--replace` has recounted the files."""
    command = ("start-job", "--name", "stale", "--input", write_texts(folder, a="a b a"))
    one_host.call(*command)
    write_texts(folder, a="a new one")

    answer = one_host.call(*command, code=1)
    assert (answer["attached"], answer["words"]) == (True, [["a", 2], ["b", 1]])
    assert answer["files"] == {"new": 0, "changed": 1, "deleted": 0, "maybe_changed": 0}
    assert "out of date (1 changed file)" in one_host.fab(*command, "--no-wait", code=1).stderr

    replaced = one_host.call(*command, "--replace")
    assert (replaced["attached"], count_of(replaced)) == (False, {"a": 1, "new": 1, "one": 1})
    assert one_host.call(*command)["words"] == replaced["words"]


def test_a_job_can_be_started_without_waiting_for_it_to_finish(one_host, folder):
    files = write_texts(folder, a="a b a")
    with one_host.hold("h1", "before-commit") as held:
        answer = one_host.call("start-job", "--input", files, "--name", "unwatched", "--no-wait")
        assert answer == {"job": "unwatched", "attached": False}
        held.wait()
        follower = in_background(one_host, "start-job", "--name", "unwatched")
        verdict = one_host.call("verify", "--job", "unwatched", code=2)
        assert verdict["verdict"] == "unknown"
        assert "has not finished" in verdict["reason"]
        assert one_host.call("top", "--job", "unwatched")["complete"] is False
        assert one_host.call("status", "--job", "unwatched")["job"]["complete"] is False
    assert count_of(follower()) == {"a": 2, "b": 1}


def test_a_job_counts_its_other_files_if_one_has_invalid_utf8(one_host, folder):
    (folder / "good.txt").write_text("good words")
    # Planning only checks the beginning of a file, so it does not see the invalid byte.
    (folder / "bad.txt").write_bytes(b"some text, then " * 1000 + b"\xff")
    done = one_host.fab("start-job", "--input", f"{folder}/*", "--name", "bad", "--json", code=1)
    assert "job bad: incomplete" in done.stderr
    assert "1 split failed:" in done.stderr
    assert f"{folder}/bad.txt" in done.stderr

    answer = one_host.call("top", "--job", "bad")
    assert (answer["complete"], count_of(answer)) == (False, {"good": 1, "words": 1})
    job = one_host.call("status", "--job", "bad")["job"]
    assert job["complete"] is False
    ((split, failure),) = job["dead"].items()
    assert split in done.stderr
    assert f"{folder}/bad.txt" in failure["error"]
    verdict = one_host.call("verify", "--job", "bad", code=2)
    assert (verdict["verdict"], verdict["reason"]) == (
        "unknown",
        f"The job is incomplete because 1 split failed. Split {split}: {failure['error']}",
    )


def test_a_job_is_incomplete_if_a_file_changes_after_planning(one_host, folder):
    files = write_texts(folder, grows="a b c", stays="a b c")
    with one_host.hold("h1", "after-claim"):
        one_host.call("start-job", "--input", files, "--name", "grown", "--no-wait")
        with (folder / "grows.txt").open("a") as file:
            file.write(" d")
    shown = one_host.fab("start-job", "--name", "grown", code=1).stdout
    assert "job grown: incomplete" in shown
    assert f"{folder}/grows.txt" in shown
    assert "changed" in shown
    assert f"{folder}/stays.txt" not in shown
