"""The `python -m faults.host` commands of earlier versions still work on a host."""

from __future__ import annotations

import json

import pytest

from tests.cluster.faults.worker import Worker, records

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("faults")]


def test_the_legacy_commands_can_inject_list_and_heal_faults(workers: list[Worker]) -> None:
    worker, cluster = workers[1], workers[1].cluster
    data = cluster.folder("h1")
    program = f"{data}/env/bin/python -I -m faults.host"

    def run(words: str, stdin: str = "") -> str:
        return cluster.connector("h1").run(program + words, stdin=stdin).stdout

    # The legacy request format describes a fault as a set of shell commands.
    request = {
        **{"id": "pause-1", "fault": "pause", "target": worker.name, "text": "paused"},
        **{"seconds": 600, "inherit": False},
        "before": f"{program} identify workers:{worker.name} --data {data}",
        "apply": f"{program} signal STOP $FAULT_BEFORE",
        "heal": f"{program} signal CONT $FAULT_BEFORE --group",
    }
    before = json.loads(run(f" begin --data {data}", json.dumps(request)))["before"]
    assert (int(before.split()[0]), worker.stopped) == (worker.pid, True)
    assert run(f" family {worker.pid}").startswith(before)
    assert [one["id"] for one in json.loads(run(f" list --data {data}"))] == ["pause-1"]
    assert json.loads(run(f" sweep --data {data}"))["healed"] == []
    assert json.loads(run(f" heal --data {data} --all"))["healed"] == ["pause-1"]
    assert (records(cluster), worker.stopped) == ([], False)
    assert json.loads(run(f" history --data {data} --since 0"))[-1]["id"] == "pause-1"

    # The helper modules stop, start and probe programs.
    old = worker.pid
    run(f".halt {data} workers:{worker.name} --kill")
    assert worker.pid == 0
    run(f".restart {data} workers:{worker.name}")
    assert json.loads(run(f".ready 90 {data} workers:{worker.name}")) == {}
    assert worker.pid not in (0, old)
    redis = f"198.18.0.1:{cluster.inventory.redis.port}"
    assert json.loads(run(f".round_trip 30 {redis}"))[redis] is not None


def test_the_scaler_runs_under_its_legacy_module_name(workers: list[Worker]) -> None:
    cluster = workers[0].cluster
    command = f"{cluster.folder('h1')}/env/bin/python -I -m wc.driver.scaler"
    assert cluster.connector("h1").run(command, stdin="").stdout == "READY\n"
