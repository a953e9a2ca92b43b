"""scripts/merge_counters and scripts/read_repair as commands, on provisioned hosts."""

from __future__ import annotations

import json
import secrets
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.end_to_end.support import admin, count_of, host_names, stopped, until, workers
from tests.netns import CHECKOUT, TestCluster, netns_cluster
from wc.backends.redis.keys import JobKeys

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("counting")]

TEXT = "some words, and some words again\n"


def script(
    cluster: TestCluster, name: str, *arguments: str | Path, code: int = 0
) -> subprocess.CompletedProcess[str]:
    """A script as typed; the test fails unless it exits with `code`."""
    done = subprocess.run(
        [f"scripts/{name}", *map(str, arguments), "--inventory", str(cluster.path)],
        cwd=CHECKOUT,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == code, f"{done.args}\n{done.stdout}\n{done.stderr}"
    return done


def answer(cluster: TestCluster, *command: str | Path, code: int = 0) -> dict[str, Any]:
    return dict(json.loads(script(cluster, *command, "--json", code=code).stdout))


@pytest.fixture
def drivers_stopped(cluster: TestCluster) -> Iterator[None]:
    """Nobody counts or repairs meanwhile: what is there came by the scripts."""
    programs = [cluster.programs(host) for host in host_names(cluster)]
    others = [found[name] for found in programs for name in ("driver", "repair")]
    with stopped(workers(cluster)), stopped(others):
        yield


@pytest.fixture
def job(cluster: TestCluster, folder: Path) -> dict[str, Any]:
    """A job that has ended; the answer of `top`. Others that replicas lose are counted again."""
    cluster.fab("delete-job", "--all-but", "0")
    name = f"merge-{secrets.token_hex(3)}"
    for number in range(6):
        (folder / f"{number}.txt").write_text(TEXT * 200 + f"only-{number}\n")
    cluster.fab("start-job", "--input", f"{folder}/*.txt", "--name", name, "--split-size", "2kb")
    return cluster.json("top", "--job", name, "--limit", "0")


def left_behind(cluster: TestCluster) -> list[Path]:
    """Files of states on the hosts."""
    return [
        path
        for host in host_names(cluster)
        for path in (cluster.folder(host) / "jobs").glob("state-*")
    ]


def test_the_scripts(
    cluster: TestCluster, job: dict[str, Any], folder: Path, request: pytest.FixtureRequest
) -> None:
    name, state = job["job"], folder / "state.sqlite"
    # Given an ended job, nobody who would count or repair, and h1's state in a file
    request.getfixturevalue("drivers_stopped")
    said = script(cluster, "merge_counters", "--export", "h1", "--file", state, "--job", name)
    assert f"{name}: exported {job['applied']} splits from h1 to {state}" in said.stdout
    assert not left_behind(cluster)
    # If every replica loses everything
    for host in host_names(cluster):
        admin(cluster, host).flushall()
    # Expect the file merged into two of them to be all of it
    result = answer(cluster, "merge_counters", "--import", state, "--to", "h2,h3")
    assert result["agreed"]
    assert {n: (t["copied"], t["left"]) for n, t in result["targets"].items()} == {
        "h2": (job["applied"], 0),
        "h3": (job["applied"], 0),
    }
    assert not left_behind(cluster)
    repairs = cluster.json("status", "--job", name)["job"]["repairs"]
    imported = {row["replica"]: row["splits"] for row in repairs if row["process"] == "import"}
    assert imported == {"h2": job["applied"], "h3": job["applied"]}
    # If it is merged from there into the first
    check = answer(cluster, "read_repair", "--check", "--job", name, code=1)
    assert (check["missing"], check["converged"]) == (job["applied"], False)
    said = script(cluster, "merge_counters", "--from", "h2,h3", "--to", "h1", "--job", name)
    assert "h2 and h3 is now also on h1" in said.stdout
    assert "h2, h3 and h1 are identical" in said.stdout
    # Expect the words of before, and the replicas to agree
    assert count_of(cluster.json("top", "--job", name, "--limit", "0")) == count_of(job)
    assert "replicas are identical" in script(cluster, "read_repair", "--job", name).stdout
    # If a part is lost again; expect a repair to say what it did, as fab does
    client: Any = admin(cluster, "h3")
    client.delete(*[k for k in client.keys("{*") if name.encode() in k])
    result = answer(cluster, "read_repair", "--job", name, "--from", "h1", "--to", "h3")
    assert (result["copied"], result["converged"]) == (job["applied"], True)
    assert result.keys() == cluster.json("read-repair", "--job", name).keys()


def test_an_import_uses_the_archives_of_other_hosts(folder: Path, tmp_path: Path) -> None:
    keys, state = JobKeys("old"), folder / "state.sqlite"
    for name in "abc":
        (folder / f"{name}.txt").write_text(f"the {name}")
    with netns_cluster(tmp_path, workers={"per_host": 1}, redis={"compact_after": 0}) as cluster:
        # Given a file in which all is retracted, and a replica that has all in its bases
        cluster.fab("provision")
        cluster.fab("start-job", "--input", f"{folder}/*.txt", "--name", "old")
        names = host_names(cluster)
        clients: list[Any] = [admin(cluster, name) for name in names]
        until(lambda: not any(c.exists(*map(keys.deltas, names)) for c in clients))
        before = {key: clients[2].dump(key) for key in clients[2].keys("{old}:*")}
        cluster.fab("retract", "--input", f"{folder}/*.txt", "--job", "old")
        until(lambda: not any(c.exists(*map(keys.negatives, names)) for c in clients))
        cluster.fab("merge-counters", "--export", "h1", "--file", str(state))
        with stopped([cluster.programs(n)[p] for n in names for p in ("driver", "repair")]):
            clients[2].delete(*clients[2].keys("{old}:*"))
            for key, dumped in before.items():
                if dumped:
                    clients[2].restore(key, 0, dumped)
            # Expect it to retract also the split that its host has not archived
            merged = cluster.json("merge-counters", "--import", str(state), "--to", "h3")
        assert (merged["targets"]["h3"]["copied"], merged["agreed"]) == (3, True)


def test_what_goes_wrong(cluster: TestCluster, job: dict[str, Any], folder: Path) -> None:
    name, state = job["job"], folder / "state.sqlite"
    script(cluster, "merge_counters", "--export", "h1", "--file", state, "--job", name)
    # Given a damaged file; expect each host's refusal with the table, and nothing left there
    data = state.read_bytes()
    at = data.index(b"FLD")
    state.write_bytes(data[: at + 60] + b"\xff" + data[at + 61 :])
    done = script(cluster, "merge_counters", "--import", state, "--to", "h1,h2", code=2)
    for host in ("h1", "h2"):
        assert f"{host}: The state file is corrupt. A table" in done.stderr
    assert not left_behind(cluster)
    # Given a truncated one, and --json; expect one object with the error
    state.write_bytes(data[: len(data) // 2])
    result = answer(cluster, "merge_counters", "--import", state, "--to", "h3", code=2)
    assert not result["agreed"]
    assert "state file" in result["targets"]["h3"]["error"]
    # Given no such job; expect that, and no file
    away = folder / "away.sqlite"
    for command in (
        ("--export", "h1", "--file", away, "--job", "nope"),
        ("--from", "h1", "--to", "h2", "--job", "nope"),
    ):
        assert "nope" in script(cluster, "merge_counters", *command, code=2).stderr
    assert not left_behind(cluster)
    assert not list(folder.glob("away*"))
    # Given a replica that does not answer; expect it to be named, and exit code 2
    with stopped([cluster.programs("h3")["redis"]]):
        for command in (("--from", "h1", "--to", "h3"), ("--import", state, "--to", "h3")):
            state.write_bytes(data)
            done = script(cluster, "merge_counters", *command, code=2)
            assert "h3" in (done.stdout + done.stderr)


def test_nothing_is_destroyed_by_mistake(
    cluster: TestCluster, job: dict[str, Any], folder: Path
) -> None:
    # Given a device as the file of an export; expect it to stay one
    subprocess.run(["mknod", folder / "null", "c", "1", "3"], check=True)
    refused = cluster.fab("merge-counters", "--export", "h1", "--file", f"{folder}/null", code=2)
    assert "Specify a regular file" in refused.stderr
    assert (folder / "null").is_char_device()
    # Given a folder with the name of a job's intermediate files; expect a refusal
    (folder / ".git").mkdir()
    refused = cluster.fab(
        "map-reduce", "--engine", "cluster", "--app", "wordcount", "--input", f"{folder}/*.txt",
        "--output", f"{folder}/out", "--folder", str(folder), "--name", "git", code=2,
    )  # fmt: skip
    assert ".git already exists and is not a job directory" in refused.stderr
    # Given an empty name, as from a variable that is not set; expect the latest job to stay
    cluster.fab("delete-job", "--job", "", code=2)
    assert cluster.json("top")["job"] == job["job"]


def test_a_job_is_found_by_a_name_that_was_used_before(cluster: TestCluster, folder: Path) -> None:
    name, state = f"pets-{secrets.token_hex(3)}", str(folder / "state.sqlite")
    (folder / "pets.txt").write_text(TEXT)
    start = ("start-job", "--input", f"{folder}/pets.txt", "--name", name)
    cluster.fab(*start)
    cluster.fab("delete-job", "--job", name)
    cluster.fab(*start)
    merge = partial(cluster.json, "merge-counters", "--job", name)
    assert merge("--from", "h1", "--to", "h2")["jobs"] == [f"{name}.2"]
    assert merge("--export", "h1", "--file", state)["jobs"] == [f"{name}.2"]
    assert merge("--import", state, "--to", "h2")["targets"]["h2"]["jobs"] == [f"{name}.2"]
