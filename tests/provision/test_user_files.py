"""Writing to a user-supplied path never replaces anything but a regular file."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from faultline.cluster.runs.run_folders import RunFolders
from faultline_common.reporting.exit_codes import UsageError
from provision.files import user_files
from tests.runner.machine import needs_root
from tests.support.ownership import SHARED, access, share


def test_writing_preserves_symlinks_permissions_and_neighbouring_files(tmp_path: Path) -> None:
    link, file, neighbour = (tmp_path / name for name in ("link", "file", "file.part"))
    link.symlink_to("file")
    file.touch(0o600)
    neighbour.write_text("mine")
    user_files.write(link, b"new")
    assert link.is_symlink()
    assert (file.read_text(), file.stat().st_mode & 0o777) == ("new", 0o600)
    assert set(tmp_path.iterdir()) == {link, file, neighbour}


@needs_root
def test_writing_keeps_the_owner_and_the_group(tmp_path: Path) -> None:
    file = share(tmp_path / "file")
    user_files.write(file, b"new")
    assert (file.read_text(), access(file)) == ("new", SHARED)


def test_writing_to_a_pipe_or_a_symlink_loop_is_refused(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    (tmp_path / "loop").symlink_to("loop")
    for name in ("pipe", "loop"):
        with pytest.raises(UsageError, match=name):
            user_files.write(tmp_path / name, b"new")
    assert (tmp_path / "pipe").is_fifo()


@needs_root
def test_root_does_not_follow_a_symlink_if_the_link_owner_cannot_write_to_the_target(
    tmp_path: Path,
) -> None:
    (tmp_path / "file").write_text("root's")
    (tmp_path / "link").symlink_to("file")
    os.lchown(tmp_path / "link", 65534, 65534)
    with pytest.raises(PermissionError):
        user_files.write(tmp_path / "link", b"new")
    assert (tmp_path / "file").read_text() == "root's"


def test_pruning_does_not_delete_a_regular_file_named_latest(tmp_path: Path) -> None:
    (tmp_path / "latest").write_text("mine")
    RunFolders(tmp_path).prune()
    assert (tmp_path / "latest").read_text() == "mine"
