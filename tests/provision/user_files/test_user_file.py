"""Commands that write where the user says replace regular files, and nothing else."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from faultline.runs.folder import RunFolders
from provision.reporting.exit_codes import UsageError
from provision.user_files import user_file
from tests.machine import needs_root


def test_links_permissions_and_neighbours_stay(tmp_path: Path) -> None:
    link, file, neighbour = (tmp_path / name for name in ("link", "file", "file.part"))
    link.symlink_to("file")
    file.touch(0o600)
    neighbour.write_text("mine")
    user_file.write(link, b"new")
    assert link.is_symlink()
    assert (file.read_text(), file.stat().st_mode & 0o777) == ("new", 0o600)
    assert set(tmp_path.iterdir()) == {link, file, neighbour}


def test_a_pipe_and_a_circle_of_links_are_refused(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    (tmp_path / "circle").symlink_to("circle")
    for name in ("pipe", "circle"):
        with pytest.raises(UsageError, match=name):
            user_file.write(tmp_path / name, b"new")
    assert (tmp_path / "pipe").is_fifo()


@needs_root
def test_root_follows_a_link_with_its_owners_rights(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("root's")
    (tmp_path / "link").symlink_to("file")
    os.lchown(tmp_path / "link", 65534, 65534)
    with pytest.raises(PermissionError):
        user_file.write(tmp_path / "link", b"new")
    assert (tmp_path / "file").read_text() == "root's"


def test_a_file_called_latest_stays_among_runs(tmp_path: Path) -> None:
    (tmp_path / "latest").write_text("mine")
    RunFolders(tmp_path).prune()
    assert (tmp_path / "latest").read_text() == "mine"
