"""Rows that are appended: whole or not at all, and on disk if they have to be."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.wc.support.disk import no_room, record_syncs
from wc.core.files import json_lines


def test_a_full_disk_takes_none_of_the_rows(tmp_path: Path) -> None:
    path = tmp_path / "rows"
    json_lines.append(path, [[1]])
    with no_room(beyond=10), pytest.raises(OSError, match="too large"):
        json_lines.append(path, [[2], [3]])
    json_lines.append(path, [[4]])
    assert list(json_lines.read(path)) == [[1], [4]]


@pytest.mark.parametrize("left", [b"[2", b"\0" * 8])
def test_what_a_power_cut_left_of_a_row_is_skipped(tmp_path: Path, left: bytes) -> None:
    path = tmp_path / "rows"
    path.write_bytes(b"[1]\n" + left)
    json_lines.append(path, [[3]])
    assert list(json_lines.read(path)) == [[1], [3]]


def test_the_name_of_a_new_file_is_synced_too(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced = record_syncs(monkeypatch)
    for durable in (True, True, False):
        json_lines.append(tmp_path / "rows", [[1]], durable=durable)
    assert synced == ["rows", tmp_path.name, "rows"]
