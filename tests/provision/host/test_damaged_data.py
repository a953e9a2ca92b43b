"""Recognizing damaged Redis data from the log of a real Redis server."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
import redis

from provision.agent.data_files import is_damaged, is_from_other_server
from tests.support.netns import poll

pytestmark = pytest.mark.cluster

SECONDS = 60
INCREMENT, BASE, MANIFEST = "incr.aof", "base.rdb", "manifest"


def start_redis(folder: Path, appendonly: str) -> subprocess.Popen[bytes]:
    (folder / "log").mkdir(parents=True, exist_ok=True)
    with (folder / "log/redis.log").open("wb") as log:
        return subprocess.Popen(
            ["redis-server", "--port", "0", "--unixsocket", f"{folder}/socket", "--dir",
             str(folder), "--appendonly", appendonly, "--appendfsync", "always", "--save", ""],
            stdout=log,
        )  # fmt: skip


def is_ready(folder: Path) -> bool:
    return "ready to accept connections" in (folder / "log/redis.log").read_text().lower()


@pytest.fixture(scope="module")
def saved(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The folder of a killed Redis server, with a checkpoint, an append-only file and its base."""
    folder = tmp_path_factory.mktemp("saved")
    process = start_redis(folder, "yes")
    poll(lambda: is_ready(folder))
    client = redis.Redis(unix_socket_path=f"{folder}/socket")
    client.mset({f"key{number}": "x" * 50 for number in range(20)})
    client.save()
    client.bgrewriteaof()
    poll(lambda: client.info("persistence")["aof_rewrites"] > 0)
    poll(lambda: not client.info("persistence")["aof_rewrite_in_progress"])
    for number in range(20):
        client.set(f"later{number}", number)
    process.kill()
    process.wait()
    return folder


def corrupt_commands(content: bytes) -> bytes:
    """Replace the first byte of each SET command in an append-only file."""
    return content.replace(b"\r\n*3", b"\r\nx3")


def flip_bytes(content: bytes) -> bytes:
    return content[:200] + bytes(byte ^ 0xFF for byte in content[200:220]) + content[220:]


@pytest.mark.parametrize(
    ("file", "change", "damaged"),
    [
        (f"appendonlydir/*{INCREMENT}", lambda c: c[:-3], False),
        (f"appendonlydir/*{INCREMENT}", lambda c: c + bytes(100), True),
        (f"appendonlydir/*{INCREMENT}", corrupt_commands, True),
        (f"appendonlydir/*{INCREMENT}", lambda c: c.replace(b"SET", b"XYZ"), True),
        (f"appendonlydir/*{INCREMENT}", None, True),
        (f"appendonlydir/*{BASE}", lambda c: c[: len(c) // 2], True),
        (f"appendonlydir/*{BASE}", flip_bytes, True),
        (f"appendonlydir/*{BASE}", lambda c: b"no" + c, True),
        (f"appendonlydir/*{BASE}", None, True),
        (f"appendonlydir/*{MANIFEST}", lambda _: b"", True),
        (f"appendonlydir/*{MANIFEST}", lambda _: b"nonsense\n", True),
        ("dump.rdb", lambda c: c, False),
        ("dump.rdb", lambda c: c[: len(c) // 2], True),
        ("dump.rdb", flip_bytes, True),
        ("dump.rdb", lambda c: b"no" + c, True),
    ],
)
def test_damage_is_reported_if_and_only_if_redis_refuses_to_start(
    saved: Path,
    tmp_path: Path,
    file: str,
    change: Callable[[bytes], bytes] | None,
    damaged: bool,
) -> None:
    """Redis tolerates a truncated last command, but no other damage.

    If `change` is None, the file is deleted.
    """
    data = tmp_path / "data"
    shutil.copytree(saved, data, ignore=shutil.ignore_patterns("log", "socket"))
    (path,) = data.glob(file)
    if change is None:
        path.unlink()
    else:
        path.write_bytes(change(path.read_bytes()))
    process = start_redis(data, "no" if file == "dump.rdb" else "yes")
    try:
        poll(lambda: process.poll() is not None or is_ready(data))
        assert (process.poll() is not None) == damaged
    finally:
        process.kill()
        process.wait()
    assert is_damaged(str(data)) == damaged, (data / "log/redis.log").read_text()


@pytest.mark.parametrize("file", ["dump.rdb", f"appendonlydir/*{BASE}"])
@pytest.mark.parametrize("header", [b"REDIS0099", b"VALKEY080"])
def test_data_is_not_reported_as_damaged_if_it_comes_from_valkey_or_a_newer_redis(
    saved: Path, tmp_path: Path, file: str, header: bytes
) -> None:
    shutil.copytree(saved, tmp_path / "redis", ignore=shutil.ignore_patterns("log", "socket"))
    (path,) = (tmp_path / "redis").glob(file)
    path.write_bytes(header + path.read_bytes()[len(header) :])
    process = start_redis(tmp_path / "redis", "no" if file == "dump.rdb" else "yes")
    assert process.wait(SECONDS) != 0
    (tmp_path / "redis/log").rename(tmp_path / "log")
    assert is_from_other_server(str(tmp_path))
    assert not is_damaged(str(tmp_path))


@pytest.mark.parametrize(
    ("events", "damaged"),
    [
        (("starting", "damaged"), True),
        (("starting", "damaged", "starting"), True),  # supervisord is retrying right now
        (("starting", "damaged", "starting", "ready"), False),
        (("starting", "damaged", "starting", "ready", "starting"), False),
        (("starting", "ready", "starting", "damaged"), True),
        (("starting",), False),
    ],
)
def test_the_damage_check_uses_only_the_last_completed_startup_attempt(
    tmp_path: Path, events: tuple[str, ...], damaged: bool
) -> None:
    lines = {
        "starting": "* oO0OoO0OoO0Oo Redis is starting oO0OoO0OoO0Oo",
        "damaged": "# Wrong signature trying to load DB from file",
        "ready": "* Ready to accept connections",
    }
    (tmp_path / "log").mkdir()
    (tmp_path / "log/redis.log").write_text("".join(f"{lines[line]}\n" for line in events))
    assert is_damaged(str(tmp_path)) == damaged
