"""Map-reduce jobs that an older version started keep that version's rules after an upgrade."""

from __future__ import annotations

import os
import signal
from dataclasses import replace
from pathlib import Path

import pytest

from tests.end_to_end.support import (
    admin,
    applied,
    ended,
    job_files,
    start,
    until,
)
from tests.end_to_end.test_map_reduce import options, parts
from tests.end_to_end.test_upgrade import tree_of
from tests.netns import netns_cluster

pytestmark = pytest.mark.cluster

#: The last release whose map-reduce jobs had no version.
RELEASE = "fa479e8b199800f9f54498f59a35a79a8be50c2d"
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


def test_half_finished_jobs_survive_an_upgrade(folder: Path, tmp_path: Path) -> None:
    (folder / "app.py").write_text(APP)
    (folder / "0.txt").write_text("10\n0.5\n")
    (folder / "1.txt").write_text("2.5\n3\n")
    with netns_cluster(tmp_path, 1, workers={"per_host": 3, "lease_seconds": 2}) as new:
        old = replace(new, checkout=tree_of(RELEASE, tmp_path))

        def command(name: str, checkout: Path = new.checkout) -> tuple[str, ...]:
            app, more = "sort", ["--name", name, "--no-speculation"]
            if name != "bundled":
                app = os.path.relpath(folder / "app.py", checkout)
                more += ["--reduces=3", "--arg=unit=kg"]
                more += ["--arg", f"wait_in={name}", "--arg", f"gate={folder}/gate"]
            return options(Path(app), f"{folder}/*.txt", folder / name, *more)

        def interrupt(name: str, job: str, tasks_done: int) -> None:
            process = start(old, *command(name, old.checkout), command="map-reduce")
            until(lambda: job_files(old, job, "spec.json"))
            until(lambda: applied(admin(old, "h1"), job, "h1") >= tasks_done)
            os.killpg(process.pid, signal.SIGINT)
            ended(process, 130)

        # Given a finished job, a job in the middle of each phase, and one with a bundled app
        old.fab("provision")
        old.fab("map-reduce", *command("finished", old.checkout))
        interrupt("map", "map-map", 1)
        interrupt("reduce", "reduce", 2)
        # Expect the old hosts to refuse new jobs
        refusal = new.json("map-reduce", *command("refused"), code=2)["error"]["message"]
        assert "fab provision" in refusal
        # If the cluster is upgraded, and the commands are repeated
        until(lambda: old.all_run("h1"))
        for worker in ("worker-0", "worker-1", "worker-2"):  # or provisioning waits for their tasks
            old.fab("kill", "--process", worker, "--for", "3600")
        interrupt("bundled", "bundled-map", 0)
        (folder / "gate").touch()
        new.fab("provision")
        new.fab("heal")
        for name in ("map", "reduce", "bundled"):
            assert "older version" in new.fab("map-reduce", *command(name)).stderr
        # Expect the output that the old version would have written
        assert parts(folder / "map") == parts(folder / "reduce") == parts(folder / "finished")
        assert parts(folder / "bundled")["part-00000"] == b"0.5\n10\n2.5\n3\n"
        for name in ("finished", "map", "reduce"):
            assert new.json("verify", "--job", name)["verdict"] == "valid"
