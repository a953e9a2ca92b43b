"""The tables that are printed when a job finishes."""

import io
from typing import Any

import pytest

from faultline.cluster.jobs.progress import top_words, worker_statistics
from faultline_common.reporting.output import print_text


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def test_long_fault_descriptions_wrap_within_their_column(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    faults = ["set to crash once at between-commits", "stopped by SIGSTOP"]
    worker: Any = dict.fromkeys(("speed", "cpu", "memory"))
    worker |= {"host": "h1", "name": "worker-1", "splits": 0, "faults": faults}
    out = Terminal()
    print_text("\n".join(worker_statistics.lines([worker], out)), out)
    _caption, heading, *rows = out.getvalue().splitlines()
    assert " ".join(row[heading.index("fault") :] for row in rows) == "; ".join(faults)
    assert max(map(len, rows)) <= 80
    assert len(worker_statistics.lines([worker], io.StringIO())) == 3


def test_a_message_replaces_the_table_if_the_job_has_no_words() -> None:
    (message,) = top_words.table([])
    assert "No words" in str(message)
