"""The fault records and command lines of older versions."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import pytest

from provision.agent import legacy_commands
from provision.agent.fault_records import CorruptRecordError, Records


def records_with_a_scriptless_fault(folder: Path, kind: str) -> Records:
    """Store a record that has neither an `effect` nor a `heal` script."""
    record = {"id": "x-1", "fault": kind, "target": "node", "text": "", "before": "12 34"}
    record |= {"started": 1.0, "deadline": 2.0, "boot": "", "until": 2.0}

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
