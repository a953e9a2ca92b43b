"""The log that a history's threads and processes share."""

from __future__ import annotations

import json
import os
import pickle
from unittest.mock import patch

import pytest

from faultline.history import journal as journal_module
from faultline.history.journal import BEGUN, ENDED, Journal


def operations_in(journal: Journal) -> list[dict[str, object]]:
    return [json.loads(line) for line in journal.lines(now=lambda: 9)]


@pytest.mark.parametrize("chunk", [1, 7, 1000])
def test_finished_operations_come_before_running_ones(
    chunk: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(journal_module, "CHUNK", chunk)
    journal = Journal()
    journal.append("a:1", BEGUN, '{"of": "é"}')
    journal.append("b:1", BEGUN, '{"of": "y"}')
    journal.append("b:1", ENDED, '{"of": "y", "result": "ok"}')
    assert operations_in(journal) == [
        {"of": "y", "result": "ok"},
        {"of": "é", "ended": 9, "result": "unknown"},
    ]


def test_an_operation_whose_end_was_cut_short_is_unanswered() -> None:
    journal = Journal()
    journal.append("a:1", BEGUN, "{}")
    os.write(journal.descriptor, b'\na:1\tended\t{"result": "o')
    assert operations_in(journal) == [{"ended": 9, "result": "unknown"}]


def test_only_the_operations_of_a_dead_process_are_ended_and_only_once() -> None:
    journal = Journal()
    journal.append("a:1", BEGUN, "{}")
    journal.append("b:1", BEGUN, "{}")
    Journal(os.dup(journal.descriptor)).end_running("a:", 3, "killed")
    journal.append("a:1", ENDED, '{"result": "ok"}')
    assert operations_in(journal) == [
        {"ended": 3, "error": "killed", "result": "unknown"},
        {"ended": 9, "result": "unknown"},
    ]


def test_a_record_that_does_not_fit_is_an_error() -> None:
    journal = Journal()
    with patch("os.write", return_value=3), pytest.raises(MemoryError, match="no space left"):
        journal.append("a:1", BEGUN, "{}")


def test_a_journal_cannot_be_pickled() -> None:
    with pytest.raises(TypeError, match="cannot be pickled"):
        pickle.dumps(Journal())
