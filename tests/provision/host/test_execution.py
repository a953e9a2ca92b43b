"""Small actions share a round trip, but succeed and fail one by one."""

import os
import pwd
from pathlib import Path

import pytest

from provision.connect.contract import ConnectorError
from provision.host import execution
from provision.host.operations import Command, NoOp, Step, WriteFile
from tests.provision.connect.test_put import PausingConnector

USER = pwd.getpwuid(os.getuid())


def write(path: Path, content: bytes, mode: int = 0o644) -> WriteFile:
    return WriteFile(
        f"create {path.name}", str(path), content, USER.pw_name, str(USER.pw_gid), mode
    )


def test_only_small_actions_of_one_step_share_a_batch() -> None:
    quick = Command("create a directory", ":", is_quick=True)
    slow = Command("install packages", ":")
    small = write(Path("small"), b"x")
    large = write(Path("large"), bytes(execution.SMALL_FILE_BYTES + 1))
    heading = Step("secrets")
    actions = [quick, NoOp("exists"), small, small, quick, slow, large, small, heading, small]
    assert list(execution.batches(actions, size=3)) == [
        [quick, small, small],
        [quick],
        [slow],
        [large],
        [small],
        heading,
        [small],
    ]


def test_each_file_in_a_batch_gets_its_content_and_mode(tmp_path: Path) -> None:
    contents = {"text": b"one\ntwo", "empty": b"", "binary": bytes(range(256)) * 200}
    files = [write(tmp_path / name, content, 0o600) for name, content in contents.items()]
    batch = [Command("read the input", "cat; echo noise", is_quick=True), *files]
    assert list(execution.execute(PausingConnector(), batch)) == batch
    assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == contents
    assert {path.stat().st_mode & 0o777 for path in tmp_path.iterdir()} == {0o600}


def test_a_batch_stops_at_the_first_failure_and_names_it(tmp_path: Path) -> None:
    batch = [write(tmp_path / name, b"x") for name in ("first", "missing/second", "third")]
    succeeded = execution.execute(PausingConnector(), batch)
    assert next(succeeded) == batch[0]
    with pytest.raises(ConnectorError, match=r"Could not create second: .*missing/second"):
        next(succeeded)
    assert [path.name for path in tmp_path.iterdir()] == ["first"]


class UnresponsiveConnector(PausingConnector):
    def _execute(self, *_):
        return None


def test_a_batch_that_times_out_names_every_action_that_may_have_hung() -> None:
    batch = [Command("create a directory", ":"), Command("create a user", ":")]
    with pytest.raises(ConnectorError, match=r"create a directory and create a user: .*timed out"):
        list(execution.execute(UnresponsiveConnector(), batch))
