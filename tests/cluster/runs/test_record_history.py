"""Recording a client history as a run, even if its cluster no longer exists."""

from __future__ import annotations

import csv
import json
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

import faultline
from faultline.all_commands import COMMANDS
from faultline.cluster.runs.history_measurements import client_events, sample_table
from faultline.cluster.runs.record_history import keep_history
from faultline.history.checker import judge
from faultline.history.operation import OK, UNKNOWN, Operation
from faultline_common.reporting.result import Listener
from provision.inventory.inventory_file import load
from tests.runner.machine import needs_root
from tests.support.netns import unique_name
from tests.support.records import fault_record

START = 1.8e9


@pytest.fixture
def inventory(tmp_path: Path) -> Path:
    """An inventory whose hosts do not exist."""
    path = tmp_path / "inventory.toml"
    path.write_text(
        f'[cluster]\nname = "{unique_name()}"\nconnection = "netns"\n'
        f'[runs]\nfolder = "{tmp_path}/runs"\n'
    )
    return path


@pytest.fixture
def rebooted(inventory: Path) -> Iterator[None]:
    """Give the cluster a data directory but no namespaces, as after a reboot."""
    loaded = load(inventory)
    directory = Path(loaded.cluster_folder(loaded.hosts[0]))
    directory.mkdir(parents=True)
    yield
    directory.rmdir()


def timeline(inventory: Path):
    """Draw the latest run in this process, because a new one would import Matplotlib again."""
    reply = COMMANDS["timeline"].reply(str(inventory), {})
    assert reply.code == 0, reply.reason
    return reply.answer


@needs_root
def test_a_history_can_be_valid_even_if_its_cluster_was_never_provisioned(inventory: Path) -> None:
    history = faultline.History()
    with history.write("x", 1):
        pass
    with history.read("x") as found:
        found.value = 1
    file = history.save(inventory.with_name("test_lock-fenced-1.5.jsonl"))
    cluster = faultline.Cluster(inventory)
    recorded = cluster.record_history(file)
    assert (recorded["verdict"], recorded["missing"]) == ("valid", {})
    assert recorded["run"].startswith("test_lock-fenced-1.5-")
    assert cluster.check(run=recorded["run"])["verdict"] == "valid"
    # Recording the same history again replaces its run.
    assert cluster.record_history(file)["run"] == recorded["run"]


@needs_root
@pytest.mark.usefixtures("rebooted")
def test_an_invalid_history_is_recorded_even_if_its_hosts_are_unreachable(
    inventory: Path, tmp_path: Path
) -> None:
    """The result lists the unreachable hosts, and `fab check` later gives the same verdict."""
    history = faultline.History()
    with history.write("x", 1):
        pass
    with history.read("x") as found:
        found.value = None
    file = history.save(tmp_path / "kv.jsonl")
    cluster = faultline.Cluster(inventory)
    with pytest.raises(faultline.Error, match=r"inventory.toml, line 1: .*formats.md"):
        cluster.record_history(inventory)

    recorded = cluster.record_history(file)
    assert (recorded["verdict"], list(recorded["missing"])) == ("invalid", ["h1", "h2", "h3"])
    assert [step["value"] for step in recorded["witness"]] == [1, None]
    assert cluster.run("check", codes=[1]) | {"missing": recorded["missing"]} == recorded
    assert Path(timeline(inventory)["png"]).exists()
    with pytest.raises(faultline.Error, match=r">>> .* read 'x': None"):
        cluster.check()


def test_operations_are_converted_to_timeline_events_and_rates() -> None:
    """An operation becomes an event only if it was slow or helps to prove a violation."""
    operations = [
        Operation("client", "write", "x", 100 + n / 10, 100 + n / 10 + 0.01, OK, n)
        for n in range(30)
    ]
    operations.append(Operation("other", "read", "x", 100.5, 102.5, UNKNOWN))
    events = client_events(operations, operations[5:6])
    assert [(one["kind"], one["text"]) for one in events] == [
        ("wait", "read 'x' waiting"),
        ("witness", "write 'x' 5"),
    ]
    table = sample_table(operations, 100, 102.91)
    assert [round(row["second"] or 0, 2) for row in table] == [0.97, 1.94, 2.91]
    assert [round(0.97 * (row["answered"] or 0)) for row in table] == [10, 10, 10]
    assert [round(0.97 * (row["unanswered"] or 0)) for row in table] == [0, 0, 1]
    assert max(row["max_ms"] or 0 for row in table) == 2000


@needs_root
@pytest.mark.usefixtures("rebooted")
def test_the_verdict_is_unknown_if_the_faults_cannot_be_read_from_the_hosts(
    inventory: Path, tmp_path: Path
) -> None:
    """The history spans a century, to check that its timeline stays reasonably small."""
    write = Operation("a", "write", "x", START, START + 1, OK, 1)
    read = Operation("a", "read", "x", START + 2, START + 3e9, OK, 1)
    (file := tmp_path / "long.jsonl").write_text(f"{write.line()}\n{read.line()}\n")
    cluster = faultline.Cluster(inventory)
    assert cluster.record_history(file)["reason"].endswith("not be read from h1, h2 and h3")
    assert cluster.run("check", codes=[2])["verdict"] == "unknown"
    assert Path(timeline(inventory)["html"]).stat().st_size < 10e6


def test_the_timeline_shows_when_acknowledged_writes_were_lost(inventory: Path) -> None:
    """Two clients each add ten elements per second, and h1's elements are lost during a fault."""
    adds = [
        Operation(host, "add", "s", START + n / 10, START + n / 10 + 0.01, OK, f"{host}$_{n}$_")
        for n in range(40)
        for host in ("h1", "h2")
    ]
    kept = [add.value for add in adds if add.process == "h2" or not 1 <= add.began - START < 3]
    history = [*adds, Operation("h2", "read_all", "s", START + 3.95, START + 4, OK, kept)]
    names = fault_record(0, 0, host="h3")
    verdict = judge(history, faults=[names | {"began": START + 1, "ended": START + 3}])
    run = keep_history(load(str(inventory)), "lossy", history, verdict, {"h1-node.log": "started"})

    assert (run / "h1-node.log").read_text() == "started"
    events = map(json.loads, (run / "events.jsonl").read_text().splitlines())
    assert [
        (one["host"], one["text"], round(one["at"] - START), round(one["until"] - START))
        for one in events
        if one["kind"] != "witness"
    ] == [("h1", "20 acknowledged, then lost", 1, 3), ("h3", "node paused", 1, 3)]
    rows = csv.DictReader((run / "samples.csv").read_text().splitlines())
    assert [float(row["lost"]) for row in rows] == [0, 10, 10, 0]
    cluster = faultline.Cluster(inventory)
    assert cluster.run("check", codes=[1])["evidence"] == verdict.as_json()["evidence"]
    page = Path(timeline(inventory)["html"]).read_text()
    assert "20 acknowledged, then lost" in page
    assert "'s' lost 20 of 80 acknowledged elements" in page


MODEL = """
from dataclasses import dataclass
from pathlib import Path

from amounts import OPENING_BALANCE

Path(__file__).with_name("imported").touch()


@dataclass
class Account:
    balance: int = OPENING_BALANCE

    def add(self, amount):
        self.balance += amount
        return self.balance
"""


@needs_root
def test_calls_from_another_language_are_only_checked_with_the_model_that_is_named(
    inventory: Path, tmp_path: Path
) -> None:
    (tmp_path / "queue.py").write_text(MODEL)  # it must not replace the standard module
    (tmp_path / "amounts.py").write_text("OPENING_BALANCE = 100")
    model = f"{tmp_path}/queue.py:Account"
    file = tmp_path / "bank.jsonl"
    with file.open("w") as lines:
        for at, balance in enumerate((105, 110, 110)):
            times = {"began": START + at, "ended": START + at + 0.5}
            call = {"kind": "call", "method": "add", "arguments": [5], "value": balance}
            print(json.dumps({"process": 1, "of": "a", "result": "ok"} | times | call), file=lines)

    def run(command: str, **options: object):
        return COMMANDS[command].reply(str(inventory), options)

    assert run("record-history", file=file, model=model).answer["verdict"] == "invalid"
    assert Path(timeline(inventory)["html"]).read_text().count("add(5)")

    (tmp_path / "imported").unlink()
    without_model = run("check")
    assert (without_model.code, without_model.answer["verdict"]) == (2, "unknown")
    assert not (tmp_path / "imported").exists()

    checked = run("check", model=model)
    assert checked.code == 1
    assert "The last agreed state was Account(balance=110)" in checked.answer["reason"]

    for wrong_model, message in (
        ("Account", "--model must be FILE.py:CLASS or MODULE:CLASS"),
        (f"{tmp_path}/missing.py:Account", "No such file"),
        ("faultline.models:Account", "faultline.models has no class Account"),
        ("faultline.models:Queue", "Queue has no method 'add'"),
    ):
        refused = run("check", model=wrong_model)
        assert refused.code == 2
        assert message in refused.reason


@needs_root
def test_the_suggested_command_quotes_the_name_of_the_run(inventory: Path) -> None:
    file = inventory.with_name("my $(run).jsonl")
    file.write_text(Operation("a", "write", "x", START, START + 1, OK, 1).line())
    result = COMMANDS["record-history"].run(str(inventory), {"file": str(file)}, Listener())
    *_, suggestion = result.text
    assert shlex.split(suggestion.split("`")[1])[-1] == result.answer["run"]


@needs_root
def test_check_defaults_to_the_history_that_was_recorded_last(inventory: Path) -> None:
    for name, began, value in (("good", START, 1), ("earlier-and-bad", START - 60, 2)):
        write = Operation("a", "write", "x", began, began + 1, OK, 1)
        read = Operation("a", "read", "x", began + 2, began + 3, OK, value)
        file = inventory.with_name(f"{name}.jsonl")
        file.write_text(f"{write.line()}\n{read.line()}\n")
        COMMANDS["record-history"].reply(str(inventory), {"file": file})

    assert COMMANDS["check"].reply(str(inventory), {}).answer["verdict"] == "invalid"
