"""A history becomes a run, also when its cluster is gone."""

from __future__ import annotations

from pathlib import Path

import pytest

import faultline
from faultline.control.operations.record_history import client_events, seconds
from faultline.history.operation import OK, UNKNOWN, Operation
from tests.machine import needs_root
from tests.netns import unique_name


@needs_root
def test_a_history_becomes_a_run(tmp_path: Path) -> None:
    """Given a history with an error, and no hosts. Expect the run to name the hosts whose faults
    it lacks, and its verdict to be the same when it is judged again."""
    inventory = tmp_path / "inventory.toml"
    inventory.write_text(
        f'[cluster]\nname = "{unique_name()}"\nconnection = "netns"\n'
        f'[runs]\nfolder = "{tmp_path}/runs"\n'
    )
    history = faultline.History()
    with history.write("x", 1):
        pass
    with history.read("x") as found:
        found.value = None
    file = history.save(tmp_path / "kv.jsonl")
    cluster = faultline.Cluster(inventory)
    with pytest.raises(faultline.Error, match=r"inventory.toml, line 1: .*: not as docs/formats"):
        cluster.record_history(inventory)

    recorded = cluster.record_history(file)
    assert (recorded["verdict"], list(recorded["missing"])) == ("invalid", ["h1", "h2", "h3"])
    assert [step["value"] for step in recorded["witness"]] == [1, None]
    assert cluster.run("check", codes=[1]) | {"missing": recorded["missing"]} == recorded
    assert Path(cluster.timeline()["png"]).exists()


def test_operations_in_a_timeline() -> None:
    """Given ten operations a second, one without an answer for two seconds, and one in a witness.
    Expect events for these two, and the rates of three seconds."""
    operations = [
        Operation("client", "write", "x", 100 + n / 10, 100 + n / 10 + 0.01, OK, n)
        for n in range(30)
    ]
    operations.append(Operation("other", "read", "x", 100.5, 102.5, UNKNOWN))
    events = client_events(operations, operations[5:6])
    assert [(one["kind"], one["text"]) for one in events] == [
        ("wait", "read x"),
        ("witness", "write x 5"),
    ]
    table = [*seconds(operations, 100, 102.91)]
    assert [round(row["second"] or 0, 2) for row in table] == [0.97, 1.94, 2.91]
    assert [round(0.97 * (row["answered"] or 0)) for row in table] == [10, 10, 10]
    assert [round(0.97 * (row["unanswered"] or 0)) for row in table] == [0, 0, 1]
    assert max(row["max_ms"] or 0 for row in table) == 2000
