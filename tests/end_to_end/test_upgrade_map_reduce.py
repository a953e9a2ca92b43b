"""After an upgrade, a map-reduce job keeps the rules of the version that started it."""

import os
import signal

import pytest

from tests.end_to_end.old_versions import old_version
from tests.end_to_end.support import admin, applied, ended, job_files, start
from tests.runner.large import large
from tests.support.netns import netns_cluster, poll

pytestmark = pytest.mark.cluster

#: The last release that did not record a version number in its map-reduce jobs.
RELEASE = "fa479e8b199800f9f54498f59a35a79a8be50c2d"
#: An app that can be paused. It blocks in the phase set by `wait_in` until the file `gate` exists.
APP = r"""
import json, os, time

arguments = {"unit": "m", "wait_in": "", "gate": ""}
UNIT = arguments["unit"]

def wait(phase):
    while arguments["wait_in"] == phase and not os.path.exists(arguments["gate"]):
        time.sleep(0.05)

def map(place, line):
    if place[0].endswith("1.txt"):
        wait("map")
    for key in (4, 4.0, 0.5, "a\\n", "b\\", "c"):
        yield key, json.loads(line)

def reduce(key, values):
    if key == 0.5:
        wait("reduce")
    yield *values, UNIT, "\\"
"""


def options(cluster, folder, name):
    """Return a job's options. A job named "map" or "reduce" blocks when it reaches that phase."""
    words = ["--engine", "cluster", "--name", name, "--no-speculation"]
    words += ["--input", f"{folder}/*.txt", "--output", str(folder / name)]
    if name == "bundled":
        return [*words, "--app", "sort"]
    words += ["--app", os.path.relpath(folder / "app.py", cluster.checkout), "--reduces=3"]
    return [*words, "--arg=unit=kg", "--arg", f"wait_in={name}", "--arg", f"gate={folder}/gate"]


def parts(output):
    return {path.name: path.read_bytes() for path in output.iterdir()}


@large
def test_half_finished_jobs_survive_an_upgrade(folder, tmp_path):
    (folder / "app.py").write_text(APP)
    (folder / "0.txt").write_text("10\n0.5\n")
    (folder / "1.txt").write_text("2.5\n3\n")
    with (
        netns_cluster(tmp_path, 1, workers={"per_host": 3, "lease_seconds": 2}) as new,
        old_version(new, RELEASE, tmp_path) as old,
    ):

        def interrupt(name, job, tasks_done):
            """Start a job with the old version, and press Ctrl-C once enough tasks are done."""
            process = start(old, *options(old, folder, name), command="map-reduce")
            poll(lambda: job_files(old, job, "spec.json"))
            poll(lambda: applied(admin(old, "h1"), job, "h1") >= tasks_done)
            os.killpg(process.pid, signal.SIGINT)
            ended(process, 130)

        # With the old version, finish one job. Interrupt a job in each phase and a bundled app.
        old.fab("provision")
        old.fab("map-reduce", *options(old, folder, "finished"))
        interrupt("map", "map-map", 1)
        interrupt("reduce", "reduce", 2)
        poll(lambda: old.all_run("h1"))
        # Kill the blocked workers, because `provision` would otherwise wait for them to finish.
        for worker in ("worker-0", "worker-1", "worker-2"):
            old.fab("kill", "--process", worker, "--for", "3600")
        interrupt("bundled", "bundled-map", 0)

        # The new version cannot start a job until the host has been upgraded.
        refusal = new.json("map-reduce", *options(new, folder, "refused"), code=2)
        assert "fab provision" in refusal["error"]["message"]

        # Resume each job after the upgrade. Its output should match what the old version writes.
        (folder / "gate").touch()
        new.fab("provision")
        new.fab("heal")
        for name in ("map", "reduce", "bundled"):
            assert "older version" in new.fab("map-reduce", *options(new, folder, name)).stderr
        assert parts(folder / "map") == parts(folder / "reduce") == parts(folder / "finished")
        assert parts(folder / "bundled")["part-00000"] == b"0.5\n10\n2.5\n3\n"
        for name in ("finished", "map", "reduce"):
            assert new.json("verify", "--job", name)["verdict"] == "valid"
