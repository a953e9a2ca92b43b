"""The bundled apps produce the expected output, or the same output as standard tools."""

from __future__ import annotations

import json
import subprocess
from collections import Counter, defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.end_to_end.conftest import require_bible
from tests.support.netns import CHECKOUT
from wc.mapreduce.__main__ import main


@pytest.fixture(scope="module")
def bible(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The Gospel of Matthew, as a single file."""
    require_bible()
    path = tmp_path_factory.mktemp("bible") / "kjv.txt"
    path.write_bytes(
        subprocess.check_output(["bible", "-f", "mat1:1-28:20"], stdin=subprocess.DEVNULL)
    )
    return path


@pytest.fixture
def output(tmp_path: Path) -> Iterator[Path]:
    """Yield a path for the output, and check that no temporary files are left next to it."""
    (tmp_path / "out").mkdir()
    yield tmp_path / "out" / "words"
    assert {path.name for path in (tmp_path / "out").iterdir()} <= {"words"}


def run(app: str, source: object, output: Path, *words: str, code: int = 0) -> dict[str, Any]:
    """Run a bundled app, and return its JSON result."""
    answers: list[str] = []
    given = ["--app", f"{CHECKOUT}/apps/{app}.py", "--input", str(source), "--output", str(output)]
    assert main([*given, *words, "--json"], answers.append) == code
    return dict(json.loads(answers[0]))


def lines(output: Path) -> list[bytes]:
    parts = sorted(output.glob("part-*"))
    return [line for part in parts for line in part.read_bytes().splitlines(keepends=True)]


def test_the_wordcount_app_writes_the_same_files_whether_or_not_it_runs_in_parallel(
    bible: Path, tmp_path: Path
) -> None:
    expected = Counter("".join(c if c.isalpha() else " " for c in bible.read_text()).split())
    found = []
    for engine in ("sequential", "processes"):
        output = tmp_path / engine
        answer = run("wordcount", bible, output, "--maps=5", "--reduces=3", "--engine", engine)
        assert (answer["maps"], answer["reduces"], answer["lines"]) == (5, 3, len(expected))
        assert (output / "_SUCCESS").exists()
        found.append({part.name: part.read_bytes() for part in output.glob("part-*")})
    assert found[0] == found[1]
    rows = (line.decode().rstrip("\n").split("\t") for line in lines(tmp_path / "sequential"))
    assert {word: int(count) for word, count in rows} == expected


def test_the_grep_app_agrees_with_the_grep_command(bible: Path, output: Path) -> None:
    run("grep", bible, output, "--arg", "pattern=[Ww]hale")
    expected = subprocess.run(
        ["grep", "-Hn", "[Ww]hale", bible], capture_output=True, text=True, check=True
    )
    found = [line.decode().split("\t", 2) for line in lines(output)]
    assert "".join(":".join(fields) for fields in found) == expected.stdout != ""


def test_the_sort_app_agrees_with_the_sort_command(bible: Path, output: Path) -> None:
    run("sort", bible, output, "--reduces", "3")
    environment = {"LC_ALL": "C"}
    expected = subprocess.run(["sort", bible], capture_output=True, check=True, env=environment)
    merged = subprocess.run(
        ["sort", "-m", *sorted(output.glob("part-*"))],
        capture_output=True, check=True, env=environment,
    )  # fmt: skip
    assert merged.stdout == expected.stdout


def test_the_sort_app_does_not_escape_tabs_or_backslashes(tmp_path: Path, output: Path) -> None:
    (tmp_path / "paths").write_text("b\tC:\\new\na\n")
    run("sort", tmp_path / "paths", output)
    assert lines(output) == [b"a\n", b"b\tC:\\new\n"]


def test_the_index_app_lists_the_files_that_contain_each_word(tmp_path: Path, output: Path) -> None:
    texts = {"a.txt": "one two\ntwo", "b.txt": "two three", "c.txt": "one"}
    index: dict[str, list[str]] = defaultdict(list)
    for name, text in texts.items():
        (tmp_path / name).write_text(text)
        for word in sorted(set(text.split())):
            index[word].append(str(tmp_path / name))
    run("index", f"{tmp_path}/*.txt", output)
    found = dict(line.decode().rstrip("\n").split("\t", 1) for line in lines(output))
    assert found == {word: "\t".join(paths) for word, paths in index.items()}


def test_the_join_app_combines_rows_that_have_the_same_key(tmp_path: Path, output: Path) -> None:
    (tmp_path / "left.tsv").write_text("1\tann\n2\tbob\n2\tbea\n")
    (tmp_path / "right.tsv").write_text("2\toslo\n2\tbern\n3\trome\n")
    run("join", f"{tmp_path}/*.tsv", output)
    assert lines(output) == [
        b"2\tbea\tbern\n", b"2\tbob\tbern\n", b"2\tbea\toslo\n", b"2\tbob\toslo\n"
    ]  # fmt: skip


def test_the_weblog_app_adds_up_requests_by_path_and_status(tmp_path: Path, output: Path) -> None:
    request = '10.0.0.1 - - [18/Dec/2026:10:00:00 +0000] "GET /{} HTTP/1.1" {} {}\n'
    rows = [("a", 200, 10), ("a", 200, 5), ("a", 404, "-"), ("b", 200, 1)]
    (tmp_path / "access.log").write_text("".join(request.format(*row) for row in rows) + "bad\n")
    run("weblog", tmp_path / "access.log", output)
    assert lines(output) == [
        b"/a\t200\t2\t15\n", b"/a\t404\t1\t0\n", b"/b\t200\t1\t1\n"
    ]  # fmt: skip


def test_the_top_words_app_writes_the_most_frequent_words(tmp_path: Path, output: Path) -> None:
    (tmp_path / "words.txt").write_text("a\t3\nb\t20\nc\t5\n")
    run("top", tmp_path / "words.txt", output, "--arg", "count=2", "--maps", "2")
    assert lines(output) == [b"\tb\t20\n", b"\tc\t5\n"]
