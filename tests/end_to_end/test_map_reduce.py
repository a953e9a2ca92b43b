"""Map-reduce on the cluster: the same bytes as one process gives, whatever breaks."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest
from psutil import process_iter

from tests.end_to_end.conftest import Corpus
from tests.end_to_end.support import (
    admin,
    answer_of,
    applied,
    count_of,
    ended,
    host_names,
    jobs_on_disk,
    same,
    start,
    until,
)
from tests.netns import CHECKOUT, TestCluster

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("jobs")]
APPS = CHECKOUT / "apps"
#: In a fault's middle there has to be something left to do.
SLOW_APP = """
import time

def map(place, line):
    if place[1] == 0 or place[1] % 50 == 0:
        time.sleep(0.01)
    yield int(line) % 1000, int(line)

def reduce(remainder, numbers):
    time.sleep(0.002)
    numbers = list(numbers)
    yield sum(numbers), max(numbers)
"""


TASKS = ("--maps", "30", "--reduces", "12")


@pytest.fixture(scope="module")
def slow(public: Path) -> tuple[Path, dict[str, bytes]]:
    """A folder with an app that takes its time and its numbers; and the output."""
    folder = public / "slow"
    folder.mkdir(mode=0o755)
    (folder / "app.py").write_text(SLOW_APP)
    (folder / "numbers").write_text("".join(f"{n * 7919 % 100_003}\n" for n in range(20_000)))
    expected = sequential(folder / "app.py", f"{folder}/numbers", folder / "one", *TASKS)
    return folder, expected


def parts(output: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in output.iterdir()}


def one_part(content: bytes) -> dict[str, bytes]:
    return {f"_CONTENTS-1-parts-{len(content)}-bytes": b"", "_SUCCESS": b"", "part-00000": content}


def sequential(app: Path, pattern: str, output: Path, *options: str) -> dict[str, bytes]:
    """What one process makes."""
    given = ["--app", app, "--input", pattern, "--output", output, *options]
    subprocess.run([sys.executable, "-m", "wc.mapreduce", *map(str, given)], check=True)
    return parts(output)


def options(app: Path, pattern: str, output: Path, *more: str) -> tuple[str, ...]:
    given = ("--app", app, "--input", pattern, "--output", output)
    return ("--engine", "cluster", *map(str, given), *more)


def test_words_are_the_same_as_of_other_engines_and_of_start_job(
    cluster: TestCluster, bible: Corpus, folder: Path
) -> None:
    app, more = APPS / "wordcount.py", ("--maps", "5", "--reduces", "3")
    expected = sequential(app, bible.glob, folder / "one", *more)
    given = options(app, bible.glob, folder / "words", *more, "--name", "mr-words")
    done = cluster.fab("map-reduce", *given, "--json")
    answer = json.loads(done.stdout)
    tasks_done = re.findall(r"^h\d worker-\d +(\d+) ", done.stderr, re.MULTILINE)
    assert sum(map(int, tasks_done)) >= answer["maps"] + 3  # speculation may repeat a task
    assert parts(folder / "words") == expected
    assert (answer["lines"], answer["reduces"], answer["differ"]) == (
        sum(content.count(b"\n") for content in expected.values()), 3, []
    )  # fmt: skip
    assert cluster.json("verify", "--job", "mr-words")["verdict"] == "valid"
    counts: Counter[str] = Counter()
    for content in expected.values():
        for line in content.decode().splitlines():
            word, number = line.split("\t")
            counts[word.lower()] += int(number)
    letters = cluster.json(
        "start-job", "--input", bible.glob, "--tokenizer", "letters", "--top", "all"
    )
    assert same(count_of(letters), counts)
    # Only what is asked for is left
    assert ".mr-words" not in jobs_on_disk(cluster)
    assert "mr-words" in cluster.fab("verify", "--job", "mr-words").stdout
    assert "only ran the map" in cluster.fab("verify", "--job", "mr-words-map", code=2).stdout
    (folder / "words/part-00001").write_bytes(b"")
    assert "part-00001" in cluster.fab("verify", "--job", "mr-words", code=1).stdout
    found = cluster.json("verify", "--job", "mr-words", code=1)
    assert (found["verdict"], found["differences"]) == ("invalid", ["part-00001"])


def test_the_same_bytes_whatever_breaks(
    cluster: TestCluster, slow: tuple[Path, dict[str, bytes]], folder: Path
) -> None:
    """Given a slow worker, a host that is cut off and killed workers in the map phase, and a killed
    Redis and killed workers in the reduce phase."""
    place, expected = slow
    given = options(place / "app.py", f"{place}/numbers", folder / "out", *TASKS, "--name", "mr")
    process = start(cluster, *given, "--json", command="map-reduce")

    def kill(names: Callable[[str], bool]) -> None:
        for host in host_names(cluster):
            for name, pid in cluster.programs(host).items():
                if names(name):
                    os.kill(pid, signal.SIGKILL)

    until(lambda: applied(admin(cluster, "h1"), "mr-map", "h1"))
    cluster.fab("slow-worker", "--unmeasured", "--cpu", "2", "--host", "h1", "--for", "20")
    cluster.fab("partition", "--isolate", "h3", "--for", "5")
    kill(lambda name: name == "workers:worker-1")
    until(lambda: applied(admin(cluster, "h1"), "mr", "h1"))
    os.kill(cluster.programs("h2")["redis"], signal.SIGKILL)
    kill(lambda name: name == "workers:worker-0")
    answer = answer_of(process)
    assert parts(folder / "out") == expected
    assert answer["differ"] == []
    cluster.fab("restore-worker")
    cluster.fab("heal")
    until(lambda: all(cluster.all_run(host.name) for host in cluster.inventory.hosts))


def test_an_app_that_fails(cluster: TestCluster, folder: Path) -> None:
    """Given an app that prints, and one record it does not understand. Expect its line, the file
    and the record to be named, what it printed to be shown, and nothing to be left."""
    app = folder / "app.py"
    app.write_text(
        "def map(place, line):\n    print('now', line)\n    yield int(line), 1\n\n"
        "def reduce(number, ones):\n    yield sum(ones)\n"
    )
    (folder / "numbers").write_text("10\nx\n9\n")
    given = options(app, f"{folder}/numbers", folder / "out", "--name", "mr-fails")
    process = start(cluster, *given, command="map-reduce")
    out, err = ended(process, 1)
    where = f"{app}, line 3: map() failed on the record at {folder}/numbers, byte 3"
    assert where in " ".join(out.split())
    assert "fab logs --job mr-fails-map" in " ".join(err.split())
    assert "now x" in cluster.fab("logs", "--job", "mr-fails-map").stdout
    assert not (folder / "out").exists()
    assert ".mr-fails" not in jobs_on_disk(cluster)
    # If it may be skipped, the rest is done
    given = options(app, f"{folder}/numbers", folder / "out", "--skip-bad-records", "1")
    answer = cluster.json("map-reduce", *given)
    assert (answer["lines"], len(answer["skipped"])) == (2, 1)
    assert where in answer["skipped"][0]
    (folder / "numbers").write_text("x\n")
    given = options(app, f"{folder}/numbers", folder / "none", "--skip-bad-records", "1")
    assert "nothing to reduce" in cluster.json("map-reduce", *given, code=1)["error"]["message"]


def test_checks_and_warnings_are_the_same_as_on_other_engines(
    cluster: TestCluster, folder: Path
) -> None:
    (folder / "in").write_bytes(b"\xef\xbb\xbfheader\n1\n2\n6 \xff\n")
    source = """
from collections import namedtuple
Row = namedtuple("Row", "number")
def map(place, line):
    if place[1]: yield "mean", Row(int(line[0]))
def reduce(key, rows): yield key, sum(row.number for row in rows) / len(list(rows))
"""
    (app := folder / "app.py").write_text(source)
    given = options(app, f"{folder}/in", folder / "out", "--encoding-errors", "replace")
    answer = cluster.json("map-reduce", *given)
    assert parts(folder / "out") == one_part(b"mean\tmean\t3.0\n")
    assert ["key twice" in warning for warning in answer["warnings"]] == [True]
    assert cluster.json("verify", "--job", answer["job"])["verdict"] == "valid"
    app.write_text(
        f"{source}def combine(key, rows): yield Row(sum(r[0] for r in rows) / len(rows))"
    )
    given = options(app, f"{folder}/in", folder / "wrong", "--encoding-errors", "replace")
    assert "changes the result" in cluster.json("map-reduce", *given, code=1)["error"]["message"]


def test_tasks_that_hang_and_die(cluster: TestCluster, folder: Path) -> None:
    app = folder / "app.py"
    app.write_text("import os, time\n\ndef map(place, line):\n    eval(line)\n\nreduce = map\n")
    for at, line in enumerate(("time.sleep(600)", "os.kill(os.getpid(), 9)", "os._exit(3)")):
        (folder / f"{at}.txt").write_text(line)
    given = options(app, f"{folder}/*.txt", folder / "out", "--task-timeout", "1s")
    out, _ = ended(start(cluster, *given, command="map-reduce"), 1)
    for reason in (
        "timed out after 1 s",
        "--task-timeout",
        "killed by SIGKILL",
        "exit code 3",
    ):
        assert reason in " ".join(out.split())


def test_small_files_share_tasks_and_a_bad_one_is_named(cluster: TestCluster, folder: Path) -> None:
    app = folder / "app.py"
    app.write_text(
        "import os\n\ndef map(place, line):\n    yield line, 1 if line != 'x' else os._exit(3)\n\n"
        "def reduce(line, ones):\n    yield sum(ones)\n\ncombine = sum\n"
    )
    for number in range(90):
        (folder / f"{number}.txt").write_text("x" if number == 70 else "a\n")
    given = options(app, f"{folder}/*.txt", folder / "out")
    out, _ = ended(start(cluster, *given, command="map-reduce"), 1)
    assert f"{folder}/70.txt" in " ".join(out.split())
    (folder / "70.txt").write_text("a")
    assert cluster.json("map-reduce", *given)["maps"] == 3
    assert parts(folder / "out")["part-00000"] == b"a\t90\n"


@pytest.mark.parametrize(
    ("app", "more", "reason"),
    [
        ("def map(:", (), "app.py, line 1: SyntaxError"),
        ("map = reduce = len", ("--arg", "x=1"), "no argument named x"),
        ("map = reduce = len", ("--keep", "/tmp/x"), "--keep cannot be used with --engine"),
        ("map = reduce = len", ("--input", "/no/such"), "No files match /no/such"),
        ("map = reduce = len", ("--name", "x" * 61), "at most 60 characters"),
        ("map = len\ndef reduce(k, v): import nox", (), "line 2: ModuleNotFoundError: No module"),
    ],
)
def test_what_is_refused_at_once(
    cluster: TestCluster, folder: Path, app: str, more: tuple[str, ...], reason: str
) -> None:
    (folder / "app.py").write_text(app)
    (folder / "in").write_text("text")
    before = jobs_on_disk(cluster)
    given = options(folder / "app.py", f"{folder}/in", folder / "out", *more)
    assert reason in cluster.json("map-reduce", *given, code=2)["error"]["message"]
    assert jobs_on_disk(cluster) == before


def test_interrupted_and_taken_up_again(
    cluster: TestCluster, slow: tuple[Path, dict[str, bytes]], folder: Path
) -> None:
    """Given Ctrl-C in the map phase. Expect the same command to bring it to its end."""
    place, expected = slow
    more = (*TASKS, "--name", "mr-again")
    given = options(place / "app.py", f"{place}/numbers", folder / "out", *more)
    process = start(cluster, *given, command="map-reduce")
    until(lambda: applied(admin(cluster, "h1"), "mr-again-map", "h1"))
    os.killpg(process.pid, signal.SIGINT)
    out, _ = ended(process, 130)
    assert "the same command with --name mr-again" in " ".join(out.split())
    changed = [word if word != "30" else "7" for word in given]
    warnings = " ".join(cluster.json("map-reduce", *changed, "--no-speculation")["warnings"])
    assert "--maps was ignored" in warnings
    assert "without --no-speculation" in warnings
    assert "input" not in warnings
    assert parts(folder / "out") == expected
    refused = cluster.json("map-reduce", *given, code=2)["error"]["message"]
    assert "already exists" in refused


def test_a_cancelled_job_leaves_nothing(cluster: TestCluster, folder: Path) -> None:
    """Given an app that has started a program. Expect its end, and that of the files."""
    program = ["sleep", "4321.25"]
    (folder / "app.py").write_text(
        f"import subprocess\ndef map(place, line): subprocess.run({program})\nreduce = map"
    )
    (folder / "in").write_text("text")
    given = options(folder / "app.py", f"{folder}/in", folder / "out", "--name", "mr-gone")
    process = start(cluster, *given, command="map-reduce")
    until(lambda: any(one.info["cmdline"] == program for one in process_iter(["cmdline"])))
    cluster.fab("cancel-job", "--job", "mr-gone-map")
    ended(process, 2)
    until(lambda: all(one.info["cmdline"] != program for one in process_iter(["cmdline"])))
    assert ".mr-gone" not in jobs_on_disk(cluster)


def test_output_can_be_collected_after_a_refused_upload(cluster: TestCluster, folder: Path) -> None:
    # Given a destination that stops accepting files while the job runs
    folder.chmod(0o777)
    output = folder / "out"
    (folder / "in").write_text(str(output))
    (folder / "app.py").write_text(
        "import os\ndef map(place, path):\n    os.makedirs(path, exist_ok=True)\n"
        "    os.chmod(path, 0o555)\n    yield 'a', 1\ndef reduce(key, values): return values\n"
    )
    given = ["--engine", "cluster", "--app", f"{folder}/app.py", "--input", f"{folder}/in"]
    given += ["--output", f"file://{output}", "--name", "mr-upload", "--no-speculation"]
    # Expect the error to say how to collect the output, and that command to work
    assert "--name mr-upload" in cluster.json("map-reduce", *given, code=2)["error"]["message"]
    output.rmdir()
    cluster.fab("map-reduce", *given)
    assert parts(output) == one_part(b"a\t1\n")
