"""Reading records, running tasks, and handling errors in the app or its input."""

from __future__ import annotations

import gzip
import json
import os
import pickle
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from io import BytesIO
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.wc.mapreduce import project
from tests.wc.mapreduce.test_apps import lines, run
from tests.wc.support.disk import record_syncs
from wc.inputs.expand import expand_all
from wc.jobs.job_options import Reading
from wc.jobs.manifests.manifest import Manifest
from wc.mapreduce import map_output, sorted_runs
from wc.mapreduce.__main__ import main
from wc.mapreduce.engines.base import Engine
from wc.mapreduce.formats.readers import READERS, SPLITTABLE, place, records
from wc.mapreduce.job import MapReduceJob
from wc.mapreduce.ordered_encoding import encode


@pytest.mark.parametrize("reader", sorted(READERS.keys() - {"fields"}))
def test_each_line_is_read_once_with_the_right_position(tmp_path: Path, reader: str) -> None:
    """The input covers a missing final newline, an empty file, CRLF and extra byte order marks."""
    mark = "\ufeff"
    texts = {"a": "one\n\ntwo\nthree", "b": "x" * 40 + "\n", "c": "", "d": "é\nf\n", "e": "g\nh\n"}
    for name, text in texts.items():
        (tmp_path / name).write_text(text, newline="\r\n" if name == "d" else "\n")
    (tmp_path / "e").write_text(f"{mark}g\n{mark}h\n")
    paths = [str(tmp_path / name) for name in texts]
    files = [f._replace(whole=reader not in SPLITTABLE) for f in expand_all(paths, Reading())]
    for split_bytes in (1, 2, 7, 20, 100):
        manifest = Manifest(split_bytes, files)
        text = dict.fromkeys(paths, "")
        for _, split in manifest.splits(1, manifest.total):
            for key, value in records(split, reader):
                path, at = key if isinstance(key, tuple) else (key, 0)
                whole = Path(path).read_bytes()
                if reader == "numbered-lines":
                    assert (
                        Path(path).read_text("utf-8").replace(mark, "").split("\n")[at - 1] == value
                    )
                    assert place(key, reader) == f"{path}, line {at}"
                else:
                    rest = whole[at:].decode().replace(mark, "").replace("\r", "")
                    assert rest.startswith(value)
                text[path] += value + "\n" * (reader in ("lines", "numbered-lines"))
        ends = "\n" if reader in ("lines", "numbered-lines") else ""
        assert text[paths[0]] == texts["a"] + ends
        assert [text[path] for path in paths[1:]] == list(texts.values())[1:]


@given(st.lists(st.lists(st.tuples(st.binary(max_size=5), st.binary(max_size=5))), min_size=1))
def test_sorted_runs_can_be_written_and_read_back(
    tmp_path_factory: pytest.TempPathFactory, parts: list[list[Any]]
) -> None:
    path = tmp_path_factory.mktemp("runs") / "run"
    with path.open("wb") as file:
        sizes = sorted_runs.write(file, [sorted(part) for part in parts])
    assert [not size for size in sizes] == [not part for part in parts]
    found = [
        [pair for block in sorted_runs.read(path, n) for pair in block] for n in range(len(parts))
    ]
    assert found == [sorted(part) for part in parts]


def test_sorted_runs_are_merged_correctly_if_there_are_too_many_for_one_pass(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sorted_runs, "MAX_RUNS", 3)

    def blocks(number: int) -> Iterator[list[sorted_runs.Pair]]:
        for at in range(0, 50, 7):
            yield [(b"%03d" % (key * (number + 1)), b"") for key in range(at, min(at + 7, 50))]

    merged = list(sorted_runs.merge([blocks(number) for number in range(11)], tmp_path))
    expected = sorted((b"%03d" % (key * n), b"") for n in range(1, 12) for key in range(50))
    assert merged == expected


def test_a_sorted_run_never_yields_wrong_pairs_even_if_it_is_corrupt_or_truncated(
    tmp_path: Path,
) -> None:
    path = tmp_path / "run"
    file = BytesIO()
    sorted_runs.write(file, [[(b"key", b"value")], [(b"more", b"")]])
    whole = file.getvalue()
    changed = [whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :] for at in range(len(whole))]
    for content in (*changed, *(whole[:at] for at in range(len(whole)))):
        path.write_bytes(content)
        found = []
        for number in (0, 1):
            try:
                found += [pair for block in sorted_runs.read(path, number) for pair in block]
            except sorted_runs.DamagedRun as error:
                assert "run is missing or corrupt" in str(error)  # noqa: PT017 - one part may be intact
        assert set(found) < {(b"key", b"value"), (b"more", b"")}


def test_a_map_task_is_rerun_only_if_its_output_is_lost_or_corrupt(tmp_path: Path) -> None:
    """The damage must be detected even if the app's reduce function catches every exception."""
    (tmp_path / "text").write_text("a b\nb c\nc d\nd a\n")
    source = """
def map(place, line):
    for word in line.split():
        yield word, 1
def reduce(word, ones):
    total = 0
    try:
        for one in ones:
            total += one
    except Exception:
        pass
    yield total
"""
    files = expand_all([str(tmp_path / "text")], Reading())
    splits = {str(seq): split for seq, split in Manifest(4, files).splits(1, 4)}
    job = MapReduceJob("app.py", source, {}, "lines", splits, 1, tmp_path / "job")
    job.make_folder()
    for name in splits:
        job.map(name)
    (job.folder / "2").unlink()
    (job.folder / "3").write_bytes((job.folder / "3").read_bytes()[:-1])
    assert job.reduce(0) == Counter(lines=4)
    assert (job.folder / "output/part-00000").read_text() == "a\t2\nb\t2\nc\t2\nd\t2\n"
    again = [name for name, notes in job.notes().items() if any(one["again"] for one in notes)]
    assert again == ["2", "3"]


@pytest.mark.parametrize("reader", ["lines", "numbered-lines", "chunk", "file"])
@pytest.mark.parametrize("end", ["\r", "\r\n"])
def test_cr_and_crlf_are_read_as_newlines(tmp_path: Path, reader: str, end: str) -> None:
    (tmp_path / "text").write_bytes(end.join(["\ufeffb a", "a", ""]).encode())
    (tmp_path / "app.py").write_text(
        "def map(place, text):\n    for line in text.splitlines(): yield line, text.count('\\r')\n"
        "def reduce(line, returns): yield sum(returns)\n"
    )
    given = ["--app", f"{tmp_path}/app.py", "--input", f"{tmp_path}/text", "--reader", reader]
    assert main([*given, "--output", f"{tmp_path}/out"]) == 0
    assert lines(tmp_path / "out") == [b"a\t0\n", b"b a\t0\n"]


def test_tildes_and_braces_in_paths_are_expanded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (home := tmp_path / "lab[2]").mkdir()
    monkeypatch.setenv("HOME", str(home))
    for name in "abc":
        (home / name).write_text(name)
    run("wordcount", "~/{a,b}", Path("~/out"))
    assert lines(home / "out") == [b"a\t1\n", b"b\t1\n"]


def test_the_chunk_reader_reads_a_compressed_file(tmp_path: Path) -> None:
    (tmp_path / "text").write_bytes(gzip.compress("\ufeffa b\na\n".encode()))
    run("wordcount", tmp_path / "text", tmp_path / "out", "--reader", "chunk")
    assert lines(tmp_path / "out") == [b"a\t2\n", b"b\t1\n"]


def test_a_nondeterministic_app_is_detected_when_a_map_task_is_rerun(tmp_path: Path) -> None:
    (tmp_path / "text").write_text("a\n")
    source = "import time\ndef map(p, line): yield line, time.monotonic_ns()\nreduce = map"
    (split,) = (
        s for _, s in Manifest(9, expand_all([f"{tmp_path}/text"], Reading("letters"))).splits(1, 1)
    )
    job = MapReduceJob("app.py", source, {}, "lines", {"0": split}, 1, tmp_path / "job")
    job.make_folder()
    job.map("0")
    first = (job.folder / "0").read_bytes()
    job.map("0")
    assert [one["same"] for one in job.notes()["0"]] == [True, False]
    assert (job.folder / "0").read_bytes() == first


def test_a_job_fails_if_a_task_runs_twice_with_different_results(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    run_once = Engine.run
    monkeypatch.setattr(
        Engine, "run", lambda self, job, phase, names: run_once(self, job, phase, [*names] * 2)
    )
    source = f"import time\ndef map(p, line): yield line, time.monotonic_ns()\n{project.REDUCE}"
    assert "Task 0 ran twice" in project.run(tmp_path, source, code=1)


@pytest.mark.parametrize(("option", "limit"), [("--reduces", "9,999"), ("--maps", "100,000")])
def test_a_huge_number_of_tasks_is_refused(
    option: str, limit: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit, match="2"):
        main(["--app=app.py", "--input=in", "--output=out", option, "100000000"])
    assert f"{option}: Expected an integer from 1 to {limit}" in capsys.readouterr().err


def test_tasks_recover_from_a_power_cut(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "text").write_text("a\n")
    source = "def map(p, line): yield line, 1\ndef reduce(word, ones): yield sum(ones)"
    (split,) = (
        s for _, s in Manifest(9, expand_all([f"{tmp_path}/text"], Reading("letters"))).splits(1, 1)
    )
    job = MapReduceJob("app.py", source, {}, "lines", {"0": split}, 1, tmp_path / "job")
    synced = record_syncs(monkeypatch)
    job.make_folder()
    assert synced == ["job", tmp_path.name]
    job.map("0")
    # A map task's files are not synced, so a power cut can leave them empty.
    for name in ("0", "notes/0"):
        (job.folder / name).write_bytes(b"")
    assert job.notes() == {}
    # A second attempt replaces the empty files, and does not report the app as nondeterministic.
    job.map("0")
    assert [(one["same"], one["again"]) for one in job.notes()["0"]] == [(True, True)]
    # A reduce task syncs the output directory before it finishes.
    job.reduce(0)
    assert synced[-1] == "output"
    assert (job.output / "part-00000").read_text() == "a\t1\n"


def test_results_are_correct_if_map_output_is_spilled_to_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(map_output, "MAX_BYTES", 1000)
    words = [f"w{number % 7}" for number in range(95)]
    (tmp_path / "words").write_text("\n".join(words))
    run("wordcount", tmp_path / "words", tmp_path / "sorted", "--reduces", "2", "--reader", "lines")
    assert [line.decode() for line in lines(tmp_path / "sorted")] == ["w\t95\n"]
    run("sort", tmp_path / "words", tmp_path / "lines")
    assert b"".join(lines(tmp_path / "lines")).decode().split() == sorted(words)
    # This combiner drops every value. It would fail if it were called again with no values.
    (tmp_path / "app.py").write_text(
        "def map(p, line): yield line, 'x' * 600\nreduce = map\n"
        "def combine(key, values): return [] if next(iter(values)) else 0"
    )
    given = ["--app", f"{tmp_path}/app.py", "--input", f"{tmp_path}/words"]
    assert main([*given, "--output", f"{tmp_path}/none"]) == 0


def test_small_files_are_grouped_into_tasks_even_if_one_file_is_compressed(
    tmp_path: Path,
) -> None:
    for number in range(100):
        (tmp_path / f"{number:03}.txt").write_text(f"n{number % 3} all\n")
    (tmp_path / "more.txt").write_bytes(gzip.compress(b"all\n" * 50))
    answer = run("sort", f"{tmp_path}/*.txt", tmp_path / "out", "--maps", "4")
    assert answer["maps"] < 10
    found = Counter(lines(tmp_path / "out"))
    assert (found[b"all\n"], found[b"n0 all\n"], found.total()) == (50, 34, 150)


def test_a_bad_record_fails_the_job_unless_skipping_is_enabled(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "app.py").write_text(
        "def map(place, line):\n    yield int(line), 1\n\ndef reduce(key, ones):\n    yield ()\n"
    )
    (tmp_path / "numbers").write_text("10\nx\n9\n")
    given = ["--app", f"{tmp_path}/app.py", "--input", f"{tmp_path}/numbers"]
    assert main([*given, "--output", f"{tmp_path}/out"]) == 1
    error = capsys.readouterr().err
    assert f"{tmp_path}/app.py, line 2: map()" in error
    assert f"{tmp_path}/numbers, byte 3" in error
    assert "ValueError: invalid literal for int" in error
    assert {path.name for path in tmp_path.iterdir()} == {"app.py", "numbers"}
    assert main([*given, "--output", f"{tmp_path}/out", "--skip-bad-records", "1"]) == 0
    assert "Skipped" in capsys.readouterr().err
    assert lines(tmp_path / "out") == [b"9\n", b"10\n"]


@pytest.mark.parametrize(
    ("app", "words", "reason"),
    [
        ("def map(:", [], "app.py, line 1: SyntaxError"),
        ("import nothing_like_it", [], "app.py, line 1: ModuleNotFoundError"),
        ("def map(k, v): pass", [], "define a reduce()"),
        ("map = reduce = len; reader = 'pages'", [], "chunk, fields, got 'pages'"),
        ("def map(k, v): yield k, 1\ndef reduce(k, v): yield None", [], "reduce() failed on key"),
        ("def map(k, v): yield k, None\nreduce = len", [], "None is of type NoneType"),
        ("def map(k, v): yield k, 1 << 3000\nreduce = len", [], "app.py: map() failed on key ('/"),
        (
            "def map(k, v): yield v, .5\nreduce = len; combine = sum",
            [],
            "int values, got float",
        ),
        (
            "import sys\ndef map(k, v): sys.exit()\nreduce = map",
            [],
            "line 2: map() failed on the record at",
        ),
        (
            "map = lambda k, v: [(v, 1)]\ndef reduce(k, v): f()\ndef f(): import nox",
            [],
            "line 3: reduce() failed on key 'text'. ModuleNotFound",
        ),
    ],
)
def test_mistakes_in_an_app_are_explained(
    tmp_path: Path, app: str, words: list[str], reason: str, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "app.py").write_text(app)
    (tmp_path / "in").write_text("text")
    given = ["--app", f"{tmp_path}/app.py", "--input", f"{tmp_path}/in"]
    assert main([*given, "--output", f"{tmp_path}/out", *words]) == 1
    assert reason in capsys.readouterr().err
    assert not (tmp_path / "out").exists()


UNUSUAL_APPS = {
    "byte order mark and dataclass": """\ufeff
from dataclasses import dataclass, fields
@dataclass
class Pair:
    word: str
    times: int
def map(place, word):
    yield word, Pair(word, fields(Pair)[1].type("1")).times
""",
    "numpy": """
import numpy
def map(place, line):
    yield from zip(*numpy.unique([line], return_counts=True))
combine = sum
""",
    "undefined annotation and unused import": """
def map(place: Place, word):
    yield word, 1
def plot():
    import no_such_package
""",
}


@pytest.mark.parametrize("source", UNUSUAL_APPS.values(), ids=UNUSUAL_APPS)
def test_unusual_but_valid_apps_are_accepted(tmp_path: Path, source: str) -> None:
    (tmp_path / "app.py").write_text(source + "def reduce(word, ones): yield sum(ones)")
    (tmp_path / "words").write_text("b\na\nb\n")
    given = ["--app", f"{tmp_path}/app.py", "--input", f"{tmp_path}/words"]
    assert main([*given, "--output", f"{tmp_path}/out"]) == 0
    assert lines(tmp_path / "out") == [b"a\t1\n", b"b\t2\n"]


@pytest.mark.parametrize("combine", ["", "\ncombine = sum"])
def test_all_pairs_from_a_skipped_record_are_discarded(tmp_path: Path, combine: str) -> None:
    """The record `b` yields a valid pair before it yields an invalid one."""
    (tmp_path / "app.py").write_text(
        "def map(place, line):\n    yield line, 1\n    yield line, None if line == 'b' else 2\n"
        f"def reduce(line, numbers): yield sum(numbers){combine}"
    )
    (tmp_path / "text").write_text("a\nb\n")
    given = ["--app", f"{tmp_path}/app.py", "--input", f"{tmp_path}/text"]
    assert main([*given, "--output", f"{tmp_path}/out", "--skip-bad-records", "1"]) == 0
    assert lines(tmp_path / "out") == [b"a\t3\n"]


def test_the_json_result_stays_valid_if_the_app_prints_to_stdout(tmp_path: Path) -> None:
    """This test also checks that --folder and --output can be on different file systems."""
    (tmp_path / "app.py").write_text(
        "import os\nprint('one')\ndef map(place, line): yield line, os.system('echo two')\n"
        "def reduce(line, codes): yield from codes"
    )
    (tmp_path / "text").write_text("a\n")
    words = [sys.executable, "-m", "wc.mapreduce", "--json", "--engine", "processes"]
    words += ["--app", f"{tmp_path}/app.py", "--input", f"{tmp_path}/text"]
    with TemporaryDirectory(dir="/dev/shm") as folder:
        assert Path(folder).stat().st_dev != tmp_path.stat().st_dev
        words += ["--output", f"{tmp_path}/out", "--folder", folder]
        done = subprocess.run(words, capture_output=True, check=True)
        assert not list(Path(folder).iterdir())
    assert json.loads(done.stdout)["lines"] == 1
    assert b"one\n" in done.stderr
    assert b"two\n" in done.stderr
    names = {path.name for path in (tmp_path / "out").iterdir()}
    assert names == {"_CONTENTS-1-parts-4-bytes", "_SUCCESS", "part-00000"}


def test_a_job_fails_if_its_input_changes(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "app.py").write_text(
        "def map(place, line): open(place[0], 'a').write('b'); return []\nreduce = map"
    )
    (tmp_path / "text").write_text("a\n")
    given = ["--app", f"{tmp_path}/app.py", "--input", f"{tmp_path}/text", "--engine", "processes"]
    assert main([*given, "--output", f"{tmp_path}/out"]) == 2
    assert f"{tmp_path}/text changed after the job was planned" in capsys.readouterr().err


def test_a_glob_without_matches_is_an_error(tmp_path: Path) -> None:
    answer = run("sort", tmp_path / "*.no", tmp_path / "out", code=2)
    assert "No files match" in answer["error"]["message"]


def test_the_output_path_is_rejected_if_it_exists_or_is_unwritable(tmp_path: Path) -> None:
    (tmp_path / "out").mkdir()
    answer = run("sort", __file__, tmp_path / "out", code=2)
    assert "already exists" in answer["error"]["message"]
    answer = run("sort", __file__, Path("/proc/no/out"), "--folder", str(tmp_path), code=2)
    assert "--output /proc/no/out" in answer["error"]["message"]
    assert "/proc/no: No such file" in answer["error"]["message"]


def test_a_job_does_not_delete_the_folder_of_another_job_with_the_same_pid(tmp_path: Path) -> None:
    """Jobs in different containers can share a process ID and an output directory."""
    theirs = tmp_path / f".out.{os.getpid()}" / "notes"
    theirs.mkdir(parents=True)
    assert project.run(tmp_path, project.MAP + project.REDUCE) == "a\t1\n"
    assert theirs.exists()


def test_saved_intermediate_files_follow_the_naming_scheme_of_the_mit_mapreduce_lab(
    tmp_path: Path,
) -> None:
    (tmp_path / "text").write_text("b a\nb\n")
    options = ("--maps", "2", "--reduces", "2", "--keep", f"{tmp_path}/kept")
    run("wordcount", tmp_path / "text", tmp_path / "out", *options)
    kept = tmp_path / "kept"
    names = [f"mrtmp.text-{m}{r}" for m in (0, 1) for r in ("", "-0", "-1")]
    assert {path.name for path in kept.iterdir()} == {
        *names, "mrtmp.text-res-0", "mrtmp.text-res-1", "mrtmp.text"
    }  # fmt: skip
    assert (kept / "mrtmp.text").read_text() == "a: 1\nb: 2\n"
    found = [json.loads(line) for r in (0, 1) for line in (kept / f"mrtmp.text-0-{r}").open()]
    assert sorted(one["Key"] for one in found) == ["a", "b"]


MERGE = """
import resource, sys
from pathlib import Path
from wc.mapreduce import sorted_runs
folder = Path(sys.argv[1])
resource.setrlimit(resource.RLIMIT_AS, (200_000_000,) * 2)
made = [sorted_runs.read(folder / str(number), 0) for number in range(190)]
print(sum(1 for _ in sorted_runs.merge(made, folder)))
"""


def test_merging_needs_little_memory_even_if_there_are_millions_of_tiny_pairs(
    tmp_path: Path,
) -> None:
    """Sorting a large text can produce millions of tiny pairs, one for each empty line."""
    pairs = [(encode(""), encode(()))] * 12_000
    for number in range(190):
        with (tmp_path / str(number)).open("wb") as file:
            sorted_runs.write(file, [pairs])
    merged = subprocess.run(
        [sys.executable, "-c", MERGE, tmp_path], capture_output=True, check=False
    )
    assert (merged.returncode, int(merged.stdout or 0)) == (0, 190 * 12_000), merged.stderr


def test_a_pickled_job_does_not_depend_on_the_version_of_python(tmp_path: Path) -> None:
    class Unpickler(pickle.Unpickler):
        def find_class(self, module: str, name: str) -> Any:
            assert module.startswith("wc."), "the standard library moves its classes"
            return super().find_class(module, name)

    [(_, split)] = Manifest(1 << 20, expand_all([__file__], Reading())).splits(1, 1)
    job = MapReduceJob("app.py", "", {}, "lines", {"0": split}, 1, tmp_path)
    assert Unpickler(BytesIO(pickle.dumps(job))).load() == job


def test_a_job_fails_if_it_skips_most_records_and_has_no_output(tmp_path: Path) -> None:
    source = f"def map(place, line):\n    if place[1] and int(line): yield 1, 1\n{project.REDUCE}"
    message = project.run(tmp_path, source, "--skip-bad-records=9", text="header\na\nb\n", code=1)
    assert "skipped 2 records" in message
    assert "ValueError" in message
    text = "header\n0\n0\na\n"  # Empty output is fine if most records are valid.
    assert not project.run(tmp_path, source, "--skip-bad-records=9", text=text, warns=["Skipped"])


@pytest.mark.parametrize("reader", sorted(READERS))
@pytest.mark.parametrize("encoding", ["utf-8", "cp1252"])
def test_invalid_bytes_can_be_skipped_or_replaced(
    tmp_path: Path, reader: str, encoding: str
) -> None:
    source = "def map(place, text): yield from ((word, 1) for word in ''.join(text).split())\n"
    text = "é\n".encode(encoding) + b"a\x81\nb\n\x81"
    given = (tmp_path, source + project.REDUCE, f"--reader={reader}", f"--encoding={encoding}")
    warns = [f"at byte {text.index(0x81)}.", f"at byte {len(text) - 1}."]
    assert warns[1][:-1] in project.run(*given, "--skip-bad-records=1", text=text, code=1)
    assert project.run(*given, "--skip-bad-records=2", text=text, warns=warns) == "b\t1\né\t1\n"
    options = ("--encoding-errors=replace", "--keep=kept")
    found = project.run(*given, *options, text=text, output="replaced", warns=[])
    assert found == "a\ufffd\t1\nb\t1\né\t1\n\ufffd\t1\n"


def test_skipping_a_line_does_not_change_the_numbers_of_later_lines(tmp_path: Path) -> None:
    source = f"def map(place, line): yield line, place[1]\n{project.REDUCE}"
    options = ("--reader=numbered-lines", "--skip-bad-records=1")
    assert project.run(tmp_path, source, *options, text=b"a\n\xff\nb\n") == "a\t1\nb\t3\n"


def test_the_user_is_told_if_an_option_has_no_effect(tmp_path: Path) -> None:
    source = project.MAP + project.REDUCE
    assert "--engine sequential" in project.run(tmp_path, source, "--address=local[2]", code=2)
    project.run(tmp_path, source, "--maps=4", text=gzip.compress(b"a\n"), warns=["--maps 4"])
