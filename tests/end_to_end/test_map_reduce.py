"""`fab map-reduce --engine cluster`, on one host with one worker.

test_map_reduce_faults.py runs a job on several hosts.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
from psutil import process_iter

from provision.software.pip_bundles import install_in_cache
from tests.end_to_end.support import ended, jobs_on_disk, start, until
from tests.provision.software import own_wheels
from tests.support.netns import TestCluster, netns_cluster
from tests.wc.mapreduce import project, shipped_app
from tests.wc.mapreduce.project import MAP, REDUCE, write

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TestCluster]:
    workers = {"per_host": 1, "max_deliveries": 2}
    folder = tmp_path_factory.mktemp("map-reduce")
    with netns_cluster(folder, 1, workers=workers, repair={"interval_seconds": 0}) as cluster:
        cluster.fab("provision")
        yield cluster


@pytest.fixture
def wheels(cluster: TestCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make tinywheel the only package that pip can find, once the cluster is provisioned."""
    own_wheels.index(tmp_path, monkeypatch, {"tinywheel": []})
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)


def parts(output: Path) -> dict[str, bytes]:
    """Return the contents of every file in an output directory."""
    return {path.name: path.read_bytes() for path in output.iterdir()}


def one_part(content: bytes) -> dict[str, bytes]:
    """Return the files that a job with a single reduce task should write."""
    return {f"_CONTENTS-1-parts-{len(content)}-bytes": b"", "_SUCCESS": b"", "part-00000": content}


def options(app: Path, pattern: str, output: Path | str, *more: str) -> tuple[str, ...]:
    given = ("--app", app, "--input", pattern, "--output", output)
    return ("--engine", "cluster", *map(str, given), *more)


def job(folder: Path, *more: str) -> tuple[str, ...]:
    """Return the options for a job that runs ``folder``/app.py on the files ``folder``/in*."""
    return options(folder / "app.py", f"{folder}/in*", folder / "out", *more)


def error_of(cluster: TestCluster, given: tuple[str, ...], code: int) -> str:
    return cluster.json("map-reduce", *given, code=code)["error"]["message"]


def unwrapped(text: str) -> str:
    return " ".join(text.split())


@pytest.mark.usefixtures("wheels")
def test_a_job_can_be_resumed_with_its_uploaded_files_and_packages(
    cluster: TestCluster, folder: Path, tmp_path: Path
) -> None:
    tmp_path.chmod(0o700)  # so that the worker can only use the uploaded copy of the app
    app, data = shipped_app.create(tmp_path, folder), tmp_path / "data/skip.txt"
    given = options(app, f"{folder}/*.txt", folder / "out", *shipped_app.OPTIONS, "--name", "mr")

    # Press Ctrl-C during the map phase.
    with cluster.hold("h1", "after-commit") as held:
        process = start(cluster, *given, command="map-reduce")
        held.wait()
        os.killpg(process.pid, signal.SIGINT)
        out, _ = ended(process, 130)
    assert "the same command with --name mr" in unwrapped(out)

    # The job cannot be resumed if one of the app's files has changed.
    original = data.read_text()
    data.write_text("10,1\n")
    assert "its files" in error_of(cluster, given, 2)
    data.write_text(original)

    # Nor can it be resumed if its input has changed.
    (folder / "added.txt").write_text("1,1\n")
    assert f"{folder}/added.txt was added" in error_of(cluster, given, 2)
    (folder / "added.txt").unlink()

    # The resumed job ignores changed options, and warns about each one.
    changed = ["7" if word == "3" else word for word in given]
    maps, speculation = cluster.json("map-reduce", *changed, "--no-speculation")["warnings"]
    assert "--maps was ignored" in maps
    assert "without --no-speculation" in speculation
    assert parts(folder / "out") == one_part(shipped_app.expected_output().encode())
    assert "already exists" in error_of(cluster, given, 2)

    # `verify` uses the job's copy of the app's files, and `delete-job` removes that copy.
    app.with_name("helper.py").unlink()
    data.write_text("10,1\n")
    assert cluster.json("verify", "--job", "mr")["verdict"] == "valid"
    cluster.fab("delete-job", "--job", "mr")
    assert not list(cluster.folder("h1").glob("jobs/*mr*/app*"))


def test_failed_tasks_are_reported_with_their_causes(cluster: TestCluster, folder: Path) -> None:
    source = "import os\ndef map(place, line):\n    print('now', line)\n    yield eval(line), 1\n"
    # Each of the three padded files gets its own map task, and the 20 small files share a fourth.
    files = {
        "in-error": "10\nint('x')".ljust(100),
        "in-killed": "os.kill(os.getpid(), 9)".ljust(100),
        "in-valid": "1".ljust(100),
        **{f"in{number:02}": "os._exit(3)" if number == 7 else "1\n" for number in range(20)},
    }
    write(folder, {"app.py": source + REDUCE, **files})
    done = cluster.fab("map-reduce", *job(folder, "--name", "fails", "--maps", "3"), code=1)

    summary = unwrapped(done.stdout)
    assert "4 splits" in summary
    where = f"{folder}/app.py, line 4: map() failed on the record at {folder}/in-error, byte 3"
    assert where in summary
    assert "killed by SIGKILL" in summary
    assert "exit code 3" in summary
    assert f"{folder}/in07" in summary
    assert "fab logs --job fails-map" in unwrapped(done.stderr)
    assert "now int('x')" in cluster.fab("logs", "--job", "fails-map").stdout
    assert not (folder / "out").exists()
    assert ".fails" not in jobs_on_disk(cluster)


def test_a_task_times_out_if_it_hangs(cluster: TestCluster, folder: Path) -> None:
    source = "import time\ndef map(place, line): time.sleep(600)\n"
    write(folder, {"app.py": source + REDUCE, "in": "text"})
    done = cluster.fab("map-reduce", *job(folder, "--task-timeout", "0.1s"), code=1)
    assert "timed out after 0.1 s" in unwrapped(done.stdout)
    assert "--task-timeout" in done.stdout


def test_the_cluster_engine_applies_input_options_and_reports_warnings(
    cluster: TestCluster, folder: Path
) -> None:
    """The app is given by a relative path, and reads an undeclared file that is next to it."""
    source = """
from collections import namedtuple
from pathlib import Path
KEY = Path(__file__).with_name("key.txt").read_text()
Row = namedtuple("Row", "number")
def map(place, line):
    if place[1]: yield KEY, Row(int(line[0]))
def combine(key, rows): return rows
def reduce(key, rows): yield key, sum(row.number for row in rows) / len(list(rows))
"""
    write(folder, {"app.py": source, "key.txt": "mean"})
    (folder / "in").write_bytes(b"\xef\xbb\xbfheader\n1\nx\n2\n6 \xff\n")
    app = Path(os.path.relpath(folder / "app.py", cluster.checkout))
    more = ("--encoding-errors", "replace", "--skip-bad-records", "1")
    answer = cluster.json("map-reduce", *options(app, f"{folder}/in", folder / "out", *more))

    assert parts(folder / "out") == one_part(b"mean\tmean\t3.0\n")
    (skipped,) = answer["skipped"]
    assert f"line 7: map() failed on the record at {folder}/in, byte 12" in skipped
    about_record, about_key = answer["warnings"]
    assert skipped in about_record
    assert "key twice" in about_key
    assert cluster.json("verify", "--job", answer["job"])["verdict"] == "valid"


def test_a_job_fails_if_every_record_is_skipped(cluster: TestCluster, folder: Path) -> None:
    write(folder, {"app.py": f"def map(place, line): yield int(line), 1\n{REDUCE}", "in": "x\n"})
    assert "nothing to reduce" in error_of(cluster, job(folder, "--skip-bad-records", "1"), 1)


def test_a_combiner_is_rejected_if_it_changes_the_result(
    cluster: TestCluster, folder: Path
) -> None:
    source = """
def map(place, line): yield "mean", int(line)
def reduce(key, numbers): yield sum(numbers) / len(numbers)
combine = reduce
"""
    write(folder, {"app.py": source, "in": "1\n2\n6\n"})
    assert "changes the result" in error_of(cluster, job(folder), 1)


def test_a_job_fails_if_a_task_ran_twice_with_different_results(
    cluster: TestCluster, folder: Path
) -> None:
    """The app leaves the note that a second attempt with different output would leave."""
    note = '{"seconds": 1, "same": false, "again": false}\n'
    notes = cluster.folder("h1") / "jobs/.twice/notes"
    source = f"{MAP}{REDUCE}open('{notes}/h1.1', 'a').write({note!r})"
    write(folder, {"app.py": source, "in": "text"})
    assert "Task h1.1 ran twice" in error_of(cluster, job(folder, "--name", "twice"), 1)
    assert not (folder / "out").exists()


@pytest.mark.usefixtures("wheels")
@pytest.mark.parametrize(
    ("app", "more", "reason"),
    [
        ("def map(:", (), "app.py, line 1: SyntaxError"),
        ("map = reduce = len", ("--arg", "x=1"), "no argument named x"),
        ("map = reduce = len", ("--keep", "/tmp/x"), "--keep cannot be used with --engine"),
        ("map = reduce = len", ("--input", "/no/such"), "No files match /no/such"),
        ("map = reduce = len", ("--name", "rejected".ljust(61, "x")), "at most 60 characters"),
        ("import nox", (), "line 1: ModuleNotFoundError: No module"),
        ("pip = ['absentwheel']", (), "Cannot install absentwheel on h1."),
    ],
)
def test_usage_errors_are_reported_before_a_job_is_created(
    cluster: TestCluster, folder: Path, app: str, more: tuple[str, ...], reason: str
) -> None:
    write(folder, {"app.py": app, "in": "text"})
    named = more if "--name" in more else ("--name", "rejected", *more)
    assert reason in error_of(cluster, job(folder, *named), 2)
    assert not [name for name in jobs_on_disk(cluster) if "rejected" in name]


def test_cancelling_a_job_kills_its_subprocesses_and_removes_its_files(
    cluster: TestCluster, folder: Path
) -> None:
    program = ["sleep", "4321.25"]
    source = f"import subprocess\ndef map(place, line): subprocess.run({program})\n"
    write(folder, {"app.py": source + REDUCE, "in": "text"})

    def is_running() -> bool:
        return any(process.info["cmdline"] == program for process in process_iter(["cmdline"]))

    process = start(cluster, *job(folder, "--name", "gone"), command="map-reduce")
    until(is_running)
    cluster.fab("cancel-job", "--job", "gone-map")
    ended(process, 2)
    until(lambda: not is_running())
    assert ".gone" not in jobs_on_disk(cluster)


def test_a_failed_upload_is_retried_when_the_job_is_run_again(
    cluster: TestCluster, folder: Path
) -> None:
    """The upload fails because the app creates a read-only output directory while it runs."""
    folder.chmod(0o777)
    output = folder / "out"
    source = f"""
import os
def map(place, fields):
    os.makedirs("{output}", mode=0o555, exist_ok=True)
    yield fields[0], 1
"""
    # Use another job's output as the input. That job escapes the tab in its key.
    project.run(folder, MAP + REDUCE, "--reduces=2", text="a\tb\n", output="first")
    write(folder, {"app.py": source + REDUCE})
    more = ("--reader", "fields", "--name", "upload")
    given = options(folder / "app.py", f"{folder}/first", f"file://{output}", *more)

    assert "--name upload" in error_of(cluster, given, 2)
    output.rmdir()
    assert cluster.json("map-reduce", *given)["warnings"] == []
    assert parts(output) == one_part(b"a\\tb\t1\n")


def test_a_job_writes_a_valid_empty_output_if_its_input_has_no_records(
    cluster: TestCluster, folder: Path
) -> None:
    project.run(folder, MAP + REDUCE, text="", output="first")
    given = options(folder / "app.py", f"{folder}/first", folder / "out", "--reader", "fields")
    name = cluster.json("map-reduce", *given)["job"]
    assert parts(folder / "out") == one_part(b"")
    assert cluster.json("verify", "--job", name)["verdict"] == "valid"

    # `verify` refuses to check the map phase alone, and detects a damaged output file.
    assert "only ran the map" in cluster.fab("verify", "--job", f"{name}-map", code=2).stdout
    (folder / "out/part-00000").write_bytes(b"damaged")
    assert "part-00000" in cluster.fab("verify", "--job", name, code=1).stdout
    found = cluster.json("verify", "--job", name, code=1)
    assert (found["verdict"], found["differences"]) == ("invalid", ["part-00000"])


@pytest.mark.usefixtures("wheels")
def test_a_local_engine_installs_the_packages_that_the_app_requires(
    cluster: TestCluster, tmp_path: Path
) -> None:
    app = shipped_app.create(tmp_path / "app", tmp_path)
    given = ("--engine", "processes", "--app", str(app), "--input", f"{tmp_path}/*.txt")
    cluster.json("map-reduce", *given, *shipped_app.OPTIONS, "--output", f"{tmp_path}/out")
    assert parts(tmp_path / "out") == one_part(shipped_app.expected_output().encode())
    # The package is now cached, so requesting it again must not report an installation.
    install_in_cache(["tinywheel"], report=pytest.fail)

    app.write_text("pip = ['absentwheel']")
    message = error_of(cluster, (*given, "--output", f"{tmp_path}/failed"), 2)
    assert "absentwheel, which could not be installed on this machine." in message
