"""Glob expansion lists each file once, and rejects files that cannot be counted correctly."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from wc.inputs import expand
from wc.inputs.expand import InputError, expand_all
from wc.jobs.job_options import Reading

#: The reported size of a file in /sys, regardless of its contents.
SYS_BYTES = os.sysconf("SC_PAGESIZE")


def test_a_file_is_listed_once_even_if_it_matches_several_globs(tmp_path: Path) -> None:
    for name in ("b.txt", "a.txt", "c.md"):
        (tmp_path / name).write_text("x")
    files = expand_all([f"{tmp_path}/*.txt", f"{tmp_path}/[ac].*"], Reading())
    assert [Path(file.path).name for file in files] == ["a.txt", "b.txt", "c.md"]


def test_every_glob_must_match_a_file(tmp_path: Path) -> None:
    (tmp_path / "a.txt").write_text("x")
    with pytest.raises(InputError, match=r"No files match .*/\*\.rst"):
        expand_all([f"{tmp_path}/*.txt", f"{tmp_path}/*.rst"], Reading())


def test_the_error_shows_how_to_escape_brackets_in_a_path(tmp_path: Path) -> None:
    folder = tmp_path / "[2024] x"
    folder.mkdir()
    (folder / "a.txt").write_text("x")
    with pytest.raises(InputError, match=r"To match a literal \[, write \[\[\]"):
        expand_all([f"{folder}/*.txt"], Reading())
    assert len(expand_all([f"{tmp_path}/[[]2024] x/*.txt"], Reading())) == 1


def names(folder: Path, pattern: str) -> list[str]:
    return [
        os.path.relpath(file.path, folder)
        for file in expand.expand(f"{folder}/{pattern}", Reading(), none_ok=True)
    ]


def test_symlinks_to_folders_do_not_cause_duplicates(tmp_path: Path) -> None:
    """The links point to their own folder, to its parent, to the root and to each other."""
    (tmp_path / "sub").mkdir()
    for name in ("a.txt", "sub/b.txt"):
        (tmp_path / name).write_text("word")
    for name, target in {
        "self": ".", "other": ".", "sub/up": "..", "root": "/", "x": "y", "y": "x", "s": "sub",
    }.items():  # fmt: skip
        (tmp_path / name).symlink_to(target)
    assert names(tmp_path, "**/*.txt") == ["a.txt", "sub/b.txt"]
    assert names(tmp_path, "self/**/*.txt") == ["self/a.txt", "self/sub/b.txt"]
    assert names(tmp_path, "s*/*.txt") == ["self/a.txt", "sub/b.txt"]
    assert names(tmp_path, "x/*.txt") == []


def test_a_parent_directory_can_follow_a_double_star(tmp_path: Path) -> None:
    (tmp_path / "sub/deep").mkdir(parents=True)
    for name in ("a.txt", "sub/b.txt"):
        (tmp_path / name).write_text("word")
    assert sorted(names(tmp_path, "sub/**/../*.txt")) == ["a.txt", "sub/b.txt"]


def test_an_unreadable_folder_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The denial is simulated, because real permissions would have no effect on root."""
    (tmp_path / "closed").mkdir()
    (tmp_path / "a.txt").write_text("word")
    scandir = os.scandir

    def deny(path: str) -> object:
        if Path(path).name == "closed":
            raise PermissionError
        return scandir(path)

    monkeypatch.setattr(os, "scandir", deny)
    with pytest.raises(InputError, match=f"cannot access {tmp_path}/closed"):
        names(tmp_path, "**/*.txt")


def test_a_dangling_symlink_is_reported(tmp_path: Path) -> None:
    (tmp_path / "a.txt").symlink_to("gone")
    with pytest.raises(InputError, match=r"1 of 1 input cannot be read:\n.*a.txt: No such file"):
        names(tmp_path, "*")


def test_control_characters_in_a_file_name_are_escaped_in_the_error_message(tmp_path: Path) -> None:
    (tmp_path / "a\x1b.txt").write_bytes(b"PK\x03\x04 and so on")
    with pytest.raises(InputError) as caught:
        names(tmp_path, "*")
    assert f"{tmp_path}/a\\x1b.txt is a zip archive. Extract" in str(caught.value)


@pytest.mark.parametrize("path", ["/proc/cpuinfo", "/sys/class/net/lo/address"])
def test_a_virtual_file_is_rejected_if_it_reports_the_wrong_size(path: str) -> None:
    if not os.path.exists(path):
        pytest.skip(f"{path} does not exist")
    size = os.stat(path).st_size
    with pytest.raises(InputError, match=rf"{path}: The reported size \({size} bytes\)"):
        expand.expand(path, Reading())


def test_a_page_sized_file_is_not_mistaken_for_a_virtual_file(tmp_path: Path) -> None:
    """Files in /sys always report a size of one memory page, but an ordinary file can too."""
    (tmp_path / "a").write_bytes(b"x" * SYS_BYTES)
    assert [file.size for file in expand.expand(f"{tmp_path}/a", Reading())] == [SYS_BYTES]


@pytest.mark.parametrize("pattern", ["pipe", "*"])
def test_a_named_pipe_is_rejected_without_blocking(tmp_path: Path, pattern: str) -> None:
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(InputError, match="pipe is not a regular file"):
        names(tmp_path, pattern)


def test_a_glob_is_rejected_if_it_matches_too_many_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(expand, "MAX_FILES", 3)
    for number in range(4):
        (tmp_path / str(number)).touch()
    with pytest.raises(InputError, match="more than 3 files"):
        expand.expand(f"{tmp_path}/*", Reading())
