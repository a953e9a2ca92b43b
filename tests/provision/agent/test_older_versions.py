"""The fault records and command lines of older versions."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import pytest

from provision.agent import history, legacy_commands
from provision.agent.fault_records import CorruptRecordError, Records
from provision.agent.programs.lifecycle import kept_down_by
from provision.agent.protocol import decode


def records_with_a_scriptless_fault(folder: Path, kind: str, **more) -> Records:
    """Store a record that has neither an `effect` nor a `heal` script."""
    record = {"id": "x-1", "fault": kind, "target": "node", "text": "", "before": "12 34"}
    record |= {"started": 1.0, "deadline": 2.0, "boot": "", "until": 2.0, **more}

    records = Records(str(folder))
    records.folder.mkdir(parents=True)
    (records.folder / "x-1.json").write_text(json.dumps(record))
    return records


@pytest.mark.parametrize(
    ("kind", "action"),
    [("pause", "Pause"), ("kill", "Stop"), ("power-cut", "PowerCut"), ("fill-disk", "FillDisk")],
)
def test_a_converted_record_does_not_need_its_script(tmp_path, kind: str, action: str) -> None:
    (record,) = records_with_a_scriptless_fault(tmp_path, kind).all()
    assert record.effect["action"] == action


def test_a_record_is_damaged_if_only_its_missing_script_could_heal_it(tmp_path) -> None:
    with pytest.raises(CorruptRecordError, match="'heal' is missing"):
        records_with_a_scriptless_fault(tmp_path, "partition").all()


@pytest.mark.parametrize(
    ("module", "words", "code"), [("ready", [], 1), ("__main__", ["ready"], 0)]
)
def test_only_the_ready_module_reports_unready_programs_in_its_exit_code(
    tmp_path, monkeypatch, capsys, module: str, words: list[str], code: int
) -> None:
    monkeypatch.setattr(sys, "argv", ["faults.host", *words, "0", str(tmp_path), "node"])
    with pytest.raises(SystemExit) as exit_info:
        legacy_commands.main(module)

    assert exit_info.value.code == code
    assert list(json.loads(capsys.readouterr().out)) == ["node"]


@pytest.mark.parametrize(
    ("kind", "action", "kept_down"),
    [
        ("kill", "Stop", "node"),
        ("kill", "KillClient", ""),
        ("kill-redis", "Kill", ""),
        ("stop", "Stop", "node"),
        ("pause", "Pause", ""),
        ("power-cut", "PowerCut", "*"),
    ],
)
def test_a_record_without_traits_keeps_the_same_programs_down(tmp_path, kind, action, kept_down):
    effect = {"version": 1, "action": action, "arguments": {}}
    (record,) = records_with_a_scriptless_fault(tmp_path, kind, effect=effect).all()
    assert kept_down_by(record) == kept_down


def test_a_partition_gets_its_probes_and_blocks_from_its_first_rule(tmp_path):
    rule = {"table": "filter", "hook": "INPUT", "text": "-j DROP", "probes": 3, "blocks": ["a"]}
    arguments = {"cluster": "lab", "rules": [rule], "shared_chains": False}
    effect = {"version": 1, "action": "Partition", "arguments": arguments}
    (record,) = records_with_a_scriptless_fault(tmp_path, "partition", effect=effect).all()

    partition = decode(record.effect)
    assert (type(partition).__name__, partition.probes, partition.blocks) == ("Partition", 3, ["a"])


def test_a_logged_fault_without_traits_gets_those_of_its_kind():
    entry = {"id": "x", "fault": "pause-worker", "target": "t", "began": 1, "ended": 2}
    (fault,) = history.since(json.dumps(entry), 0)
    assert list(fault["traits"]) == ["freezes"]
