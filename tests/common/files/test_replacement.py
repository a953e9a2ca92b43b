"""A replaced file keeps its owner, group and permissions, or else the user is warned."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from faultline_common.files.replacement import replacing
from tests.runner.machine import needs_namespaces, needs_root
from tests.support.ownership import GROUP, OWNER, SHARED, access, share

pytestmark = needs_root

WRITER = 4713


@pytest.fixture
def export(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A shared file in a directory that every user can write to."""
    tmp_path.chmod(0o777)
    monkeypatch.chdir(tmp_path)  # other users cannot reach it by its absolute path
    return share(Path("export"))


@contextmanager
def as_writer(groups: list[int]) -> Iterator[None]:
    original_groups = os.getgroups()
    os.setgroups(groups)
    os.setegid(WRITER)
    os.seteuid(WRITER)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(0)
        os.setgroups(original_groups)


def test_root_keeps_the_owner_and_the_group(
    export: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with replacing(export) as file:
        file.write(b"new")

    assert (export.read_text(), access(export)) == ("new", SHARED)
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize(
    ("groups", "new_group", "lost"),
    [
        ([GROUP], GROUP, f"its owner ({OWNER})."),
        ([], WRITER, f"its owner ({OWNER}) or its group ({GROUP})."),
    ],
)
def test_an_ordinary_user_is_warned_of_what_cannot_be_kept(
    export: Path, capsys: pytest.CaptureFixture[str], groups: list[int], new_group: int, lost: str
) -> None:
    with as_writer(groups), replacing(export) as file:
        file.write(b"new")

    assert (export.read_text(), access(export)) == ("new", (WRITER, new_group, 0o640))
    assert lost in capsys.readouterr().err


@needs_namespaces
def test_the_warning_does_not_misname_the_owner_in_a_user_namespace(export: Path) -> None:
    program = (
        "import pathlib; from faultline_common.files.replacement import replacing\n"
        "with replacing(pathlib.Path('export')): pass"
    )
    command = ["unshare", "--map-root-user", sys.executable, "-P", "-c", program]

    warning = subprocess.run(command, capture_output=True, text=True, check=True).stderr

    assert f"{export}, but could not keep its owner or its group." in warning


def test_root_keeps_the_owner_when_it_writes_for_another_user(export: Path) -> None:
    with replacing(export, as_user=lambda: as_writer([])) as file:
        assert access(Path(file.name)) == (0, 0, 0o600)  # that user cannot hold it open

    assert access(export) == SHARED


def test_swapping_in_a_symlink_does_not_give_away_another_file(export: Path) -> None:
    other = Path("other")
    other.touch(0o600)
    with replacing(export) as file:
        os.unlink(file.name)
        os.symlink(other, file.name)

    assert access(other) == (0, 0, 0o600)


def test_swapping_the_directory_does_not_redirect_the_file(export: Path) -> None:
    for name in ("chosen", "other"):
        os.mkdir(name)
    with replacing(export.rename("chosen/export")) as file:
        os.rename("chosen", "moved")
        os.symlink("other", "chosen")
        file.write(b"new")

    assert Path("moved/export").read_text() == "new"
    assert os.listdir("other") == []


def test_an_error_leaves_only_the_original(export: Path) -> None:
    with pytest.raises(KeyError), replacing(export):
        raise KeyError

    assert export.read_text() == "old"
    assert os.listdir() == [export.name]
