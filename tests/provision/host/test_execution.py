"""Small actions share a round trip, but succeed and fail one by one."""

import grp
import os
import pwd
from pathlib import Path
from types import SimpleNamespace

import pytest

from provision.agent.data_files import ExplainFailure
from provision.connect.contract import CommandTimedOut, ConnectorError
from provision.host import execution
from provision.host.operations import Command, NoOp, Step, WriteFile
from provision.inventory.schema import Host

USER = pwd.getpwuid(os.getuid())
GROUP = grp.getgrgid(USER.pw_gid)
HOST = Host("h1", "127.0.0.1")


def execute(folder: Path, batch: list[Command | WriteFile]):
    """Perform a batch in this process, on the host whose directory is `folder`."""
    cluster = SimpleNamespace(call=lambda _, request: request.run(str(folder)))
    return execution.execute(cluster, HOST, batch)


def write(path: Path, content: bytes, mode: int = 0o644) -> WriteFile:
    return WriteFile(f"create {path.name}", str(path), content, USER.pw_name, GROUP.gr_name, mode)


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
    batch = [Command("print something", "echo noise", is_quick=True), *files]
    assert list(execute(tmp_path, batch)) == batch
    assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == contents
    assert {path.stat().st_mode & 0o777 for path in tmp_path.iterdir()} == {0o600}


def test_a_batch_stops_at_the_first_failure_and_names_it(tmp_path: Path) -> None:
    batch = [write(tmp_path / name, b"x") for name in ("first", "missing/second", "third")]
    succeeded = execute(tmp_path, batch)
    assert next(succeeded) == batch[0]
    with pytest.raises(ConnectorError, match=r"Could not create second: .*missing/second"):
        next(succeeded)
    assert [path.name for path in tmp_path.iterdir()] == ["first"]


def test_a_failed_command_is_not_cleaned_up_and_its_error_quotes_the_log(tmp_path: Path) -> None:
    (tmp_path / "log").mkdir()
    (tmp_path / "log/app.log").write_text("no such option\n")
    start = Command(
        "start app",
        "echo it exited >&2; false",
        cleanup=f"touch {tmp_path}/cleaned",
        diagnosis=ExplainFailure(program="app"),
    )
    with pytest.raises(ConnectorError, match="Could not start app: it exited\nno such option"):
        list(execute(tmp_path, [start]))
    assert not (tmp_path / "cleaned").exists()


def test_a_batch_that_times_out_names_every_action_that_may_have_hung() -> None:
    def time_out(host, request):
        raise CommandTimedOut(host.name, type(request).__name__, request.timeout())

    batch = [Command("create a directory", ":"), Command("create a user", ":")]
    with pytest.raises(ConnectorError, match="a directory and create a user: A command timed out"):
        list(execution.execute(SimpleNamespace(call=time_out), HOST, batch))
