"""Map-reduce apps that have their own modules, data files and packages."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.end_to_end.support import ended, host_names, job_files, jobs_on_disk, start, until
from tests.end_to_end.test_map_reduce import one_part, options, parts
from tests.netns import TestCluster
from tests.provision.build import own_wheels
from tests.wc.mapreduce.spark import JAVA, SPARK, needs_spark

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("jobs")]

APP = """
from pathlib import Path

import helper
import tinywheel

files = ["helper.py", "data/"]
pip = ["tinywheel"]
arguments = {"unit": "m"}
UNIT = arguments["unit"]
SKIPPED = Path("data/skip.txt").read_text().split()

def map(place, line):
    if line not in SKIPPED:
        yield helper.parse(line)

def reduce(key, values):
    yield *values, UNIT, hash(UNIT), tinywheel.__name__
"""
HELPER = "import json\n\ndef parse(line):\n    return tuple(json.loads(f'[{line}]'))\n"


@pytest.fixture(autouse=True)
def wheels(cluster: TestCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Offer pip a single package, once the cluster has been provisioned."""
    own_wheels.index(tmp_path, monkeypatch, {"tinywheel": []})
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)


@pytest.fixture
def app(tmp_path: Path) -> Path:
    """An app named after our own package, in a directory that workers cannot read."""
    (tmp_path / "data").mkdir()
    (tmp_path / "data/skip.txt").write_text("4,99\n")
    (tmp_path / "helper.py").write_text(HELPER)
    (tmp_path / "wc.py").write_text(APP)
    tmp_path.chmod(0o700)
    return tmp_path / "wc.py"


@needs_spark
@pytest.mark.needs("default-jre-headless")
def test_all_five_engines_write_identical_bytes(
    cluster: TestCluster, app: Path, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Given mixed numbers in several map tasks
    for number, text in enumerate(("4,10\n10,1\n4,0.5\n", "4.0,3\n2.5,7\n", "4,99\n4,2.5\n")):
        (folder / f"{number}.txt").write_text(text)
    seeded = subprocess.check_output(
        [sys.executable, "-c", "print(hash('kg'))"], env={**os.environ, "PYTHONHASHSEED": "0"}
    )
    rows = ("2.5\t7", "4.0\t0.5\t2.5\t3\t10", "10\t1")
    expected = "".join(f"{row}\tkg\t{int(seeded)}\ttinywheel\n" for row in rows).encode()
    monkeypatch.setenv("JDK_JAVA_OPTIONS", JAVA)
    monkeypatch.setenv("PYTHONPATH", SPARK, prepend=os.pathsep)
    # If the same command runs on every engine, expect the same output
    given = ("--app", str(app), "--input", f"{folder}/*.txt", "--arg", "unit=kg", "--maps", "3")
    for engine in ("sequential", "processes", "dask", "spark", "cluster"):
        output = folder / engine
        answer = cluster.json("map-reduce", *given, "--engine", engine, "--output", str(output))
        assert parts(output) == one_part(expected), engine
    # If the originals change, expect the job to be verified with the files that it used
    app.with_name("helper.py").unlink()
    (app.parent / "data/skip.txt").write_text("10,1\n")
    assert cluster.json("verify", "--job", answer["job"])["verdict"] == "valid"
    # If the job is deleted, expect no copy of them to remain
    cluster.fab("delete-job", "--job", answer["job"])
    for host in host_names(cluster):
        assert not list(cluster.folder(host).glob(f"jobs/*{answer['job']}*/app*"))


def test_a_job_only_resumes_with_the_same_files(
    cluster: TestCluster, app: Path, folder: Path
) -> None:
    # Given an interrupted job, whose map task waits for a file
    gate, data = folder / "gate", app.parent / "data/skip.txt"
    app.with_name("helper.py").write_text(
        "import os, time\n\ndef parse(line):\n"
        "    while not os.path.exists(line):\n        time.sleep(0.05)\n    return 1, 2\n"
    )
    (folder / "in").write_text(str(gate))
    given = options(app, f"{folder}/in*", folder / "out", "--name", "mr-files")
    process = start(cluster, *given, command="map-reduce")
    try:
        until(lambda: job_files(cluster, "mr-files-map", "spec.json"))
        os.killpg(process.pid, signal.SIGINT)
        ended(process, 130)
    finally:
        gate.touch()
    # If a declared file has changed, expect a refusal
    original = data.read_text()
    data.write_text("changed")
    assert "its files" in cluster.json("map-reduce", *given, code=2)["error"]["message"]
    # If the change is undone, expect the job to finish
    data.write_text(original)
    (folder / "in2").write_text("added later")
    (warning,) = cluster.json("map-reduce", *given)["warnings"]
    assert f"{folder}/in2 was added" in warning
    assert parts(folder / "out")["part-00000"].startswith(b"1\t2\tm\t")


@pytest.mark.parametrize(("engine", "where"), [("cluster", "h1"), ("processes", "this machine")])
def test_an_unavailable_package_is_reported_before_any_task_runs(
    cluster: TestCluster, app: Path, folder: Path, engine: str, where: str
) -> None:
    app.write_text(APP.replace("tinywheel", "absentwheel"))
    (folder / "in").write_text("1,2")
    before = jobs_on_disk(cluster)
    given = ("--app", str(app), "--input", f"{folder}/in", "--output", f"{folder}/out")
    message = cluster.json("map-reduce", *given, "--engine", engine, code=2)["error"]["message"]
    assert "absentwheel" in message
    assert f"on {where}." in message
    assert jobs_on_disk(cluster) == before


@pytest.mark.parametrize(("text", "expected"), [("a\tb\n", b"a\\tb\t1\n"), ("skipped\n", b"")])
def test_one_job_reads_the_output_of_another(
    cluster: TestCluster, folder: Path, text: str, expected: bytes
) -> None:
    # Given a relative --app that reads an undeclared file beside it
    (folder / "skip.txt").write_text("skipped")
    (folder / "in").write_text(text)
    (folder / "app.py").write_text(
        "from pathlib import Path\n"
        "SKIPPED = Path(__file__).with_name('skip.txt').read_text()\n"
        "def map(place, record):\n"
        "    if record != SKIPPED:\n"
        "        yield record if isinstance(record, str) else record[0], 1\n"
        "def reduce(key, ones):\n    yield sum(ones)\n"
    )
    app = Path(os.path.relpath(folder / "app.py", cluster.checkout))
    cluster.fab("map-reduce", *options(app, f"{folder}/in", folder / "first", "--reduces", "2"))
    # If its output directory is the next job's input, expect the fields to arrive unchanged
    given = options(app, f"{folder}/first", folder / "second", "--reader", "fields")
    job = cluster.json("map-reduce", *given)["job"]
    assert parts(folder / "second") == one_part(expected)
    assert cluster.json("verify", "--job", job)["verdict"] == "valid"
