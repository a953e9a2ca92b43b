"""Appending rows to a JSON Lines file is atomic, and optionally durable."""

from __future__ import annotations

from pathlib import Path

import pytest

from faultline_common.files import json_lines
from tests.wc.support.disk import no_room, record_syncs


def test_no_rows_are_appended_if_the_disk_fills_up_partway(tmp_path: Path) -> None:
    path = tmp_path / "rows"
    json_lines.append(path, [[1]])
    with no_room(beyond=10), pytest.raises(OSError, match="too large"):
        json_lines.append(path, [[2], [3]])
    json_lines.append(path, [[4]])
    assert list(json_lines.read(path)) == [[1], [4]]


@pytest.mark.parametrize("damaged", [b"[2", b"\0" * 8], ids=["truncated", "zeros"])
def test_a_row_is_skipped_if_a_power_cut_damaged_it(tmp_path: Path, damaged: bytes) -> None:
    path = tmp_path / "rows"
    path.write_bytes(b"[1]\n" + damaged)
    json_lines.append(path, [[3]])
    assert list(json_lines.read(path)) == [[1], [3]]


def test_a_durable_append_syncs_the_folder_only_if_it_creates_the_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced = record_syncs(monkeypatch)
    for durable in (True, True, False):
        json_lines.append(tmp_path / "rows", [[1]], durable=durable)
    assert synced == ["rows", tmp_path.name, "rows"]
