"""File transfers are atomic, and cannot be redirected by another user's symlink."""

from __future__ import annotations

import os
import pwd
import subprocess
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from faultline.cluster.wc_client.job_hosts import host_file
from provision.connect.contract import CommandFailed, Connector, RawResult, put_command
from provision.inventory.schema import Host
from tests.runner.machine import require_root
from tests.support.netns import poll

HOST = Host(name="h1", address="198.18.0.1")
CONTENT = os.urandom(300_000)


class PausingConnector(Connector):
    """A local connector that pauses after sending half of a command's standard input.

    It then calls `halfway`, and sends the rest only if that returns True.
    """

    def __init__(self, halfway: Callable[[], bool] = lambda: True) -> None:
        super().__init__(HOST)
        self.halfway = halfway

    def _execute(
        self, script: str, stdin: bytes | None, timeout: float | None, outside: bool
    ) -> RawResult:
        process = subprocess.Popen(
            ["sh", "-c", script],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )
        assert process.stdin is not None
        content = stdin or b""
        half = len(content) // 2
        process.stdin.write(content[:half])
        process.stdin.flush()
        rest = content[half:] if not content or self.halfway() else b""
        out, err = process.communicate(rest, timeout=60)
        return RawResult(process.returncode, out, err)

    def close(self) -> None:
        pass


def test_an_incomplete_upload_leaves_the_old_file_in_place(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_text("old")
    with pytest.raises(CommandFailed, match=r"150000 of 300000 bytes.*Try again"):
        PausingConnector(lambda: False).put(
            CONTENT, str(path), owner=pwd.getpwuid(os.getuid()).pw_name
        )
    assert path.read_text() == "old"
    assert list(tmp_path.iterdir()) == [path]


def test_an_upload_does_not_flush_the_whole_machine(tmp_path: Path) -> None:
    """The `sync` of Rust's coreutils does that if it is given a path without an option."""
    command = put_command(b"new", str(tmp_path / "file"), owner=None, group="", mode=0o644)
    script = f'sync() {{ echo "$1"; }}; {command}'
    assert subprocess.check_output(["sh", "-c", script], input=b"new").split() == [b"-d", b"-d"]


@pytest.fixture
def host_folder(tmp_path: Path) -> Path:
    """A host's folder, in which jobs/ belongs to the workers' user, `nobody`."""
    require_root()
    # pytest's temporary folders are private, so let other users pass through them.
    for folder in (tmp_path, *tmp_path.parents):
        if folder.stat().st_mode & 0o777 == 0o700:
            folder.chmod(0o755)
    jobs = tmp_path / "jobs"
    jobs.mkdir(mode=0o755)
    os.chown(jobs, pwd.getpwnam("nobody").pw_uid, -1)
    return tmp_path


def fake_cluster(folder: Path, connector: Connector) -> Any:
    inventory = SimpleNamespace(folder=lambda _: str(folder), worker_user="nobody")
    return SimpleNamespace(
        inventory=inventory, connector=lambda _: connector, require_writable_disk=lambda _: None
    )


def test_an_upload_does_not_follow_a_symlink_that_replaces_its_temporary_file(
    host_folder: Path,
) -> None:
    victim = host_folder / "victim"
    victim.write_text("root's")

    def swap() -> bool:
        poll(lambda: list(host_folder.glob("jobs/*.new")))
        (temporary,) = host_folder.glob("jobs/*.new")
        temporary.rename(temporary.with_name("aside"))
        temporary.symlink_to(victim)
        return True

    with (
        pytest.raises(CommandFailed),
        host_file(fake_cluster(host_folder, PausingConnector(swap)), HOST, "state") as file,
    ):
        file.put(CONTENT)
    assert (victim.stat().st_uid, victim.stat().st_mode & 0o777) == (0, 0o644)
    assert victim.read_text() == "root's"
    assert [path.name for path in host_folder.glob("jobs/*")] == ["aside"]


def test_a_download_does_not_follow_a_symlink_to_a_file_that_only_root_can_read(
    host_folder: Path,
) -> None:
    secret = host_folder / "secret"
    secret.write_text("root's")
    secret.chmod(0o600)
    with host_file(fake_cluster(host_folder, PausingConnector()), HOST, "state") as file:
        Path(file.path).symlink_to(secret)
        with pytest.raises(CommandFailed, match="Permission denied"):
            file.get()
    # An ordinary file can still be uploaded and downloaded.
    with host_file(fake_cluster(host_folder, PausingConnector()), HOST, "state") as file:
        file.put(CONTENT)
        assert Path(file.path).owner() == "nobody"
        assert file.get() == CONTENT
    assert not list(host_folder.glob("jobs/*"))
