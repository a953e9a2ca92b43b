"""What Redis says of data that it cannot read, in the words of the real server."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
import redis

from provision.host.gathering.fact_commands import is_damaged, is_foreign
from tests.netns import poll

pytestmark = pytest.mark.cluster

SECONDS = 60
INCREMENT, BASE, MANIFEST = "incr.aof", "base.rdb", "manifest"


def server(folder: Path, appendonly: str) -> subprocess.Popen[bytes]:
    (folder / "log").mkdir(parents=True, exist_ok=True)
    with (folder / "log/redis.log").open("wb") as log:
        return subprocess.Popen(
            ["redis-server", "--port", "0", "--unixsocket", f"{folder}/socket", "--dir",
             str(folder), "--appendonly", appendonly, "--save", ""],
            stdout=log,
        )  # fmt: skip


@pytest.fixture(scope="module")
def saved(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """What a Redis that was killed has left: an append-only file after a base, and a checkpoint."""
    folder = tmp_path_factory.mktemp("saved")
    process = server(folder, "yes")
    poll((folder / "socket").exists)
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


def spoil(content: bytes) -> bytes:
    """In the middle, something else than a command."""
    return content.replace(b"\r\n*3", b"\r\nx3")


def flip(content: bytes) -> bytes:
    return content[:200] + bytes(byte ^ 0xFF for byte in content[200:220]) + content[220:]


@pytest.mark.parametrize(
    ("file", "change", "damaged"),
    [
        (f"appendonlydir/*{INCREMENT}", lambda c: c[:-3], False),
        (f"appendonlydir/*{INCREMENT}", lambda c: c + bytes(100), True),
        (f"appendonlydir/*{INCREMENT}", spoil, True),
        (f"appendonlydir/*{INCREMENT}", lambda c: c.replace(b"SET", b"XYZ"), True),
        (f"appendonlydir/*{INCREMENT}", None, True),
        (f"appendonlydir/*{BASE}", lambda c: c[: len(c) // 2], True),
        (f"appendonlydir/*{BASE}", flip, True),
        (f"appendonlydir/*{BASE}", lambda c: b"no" + c, True),
        (f"appendonlydir/*{BASE}", None, True),
        (f"appendonlydir/*{MANIFEST}", lambda _: b"", True),
        (f"appendonlydir/*{MANIFEST}", lambda _: b"nonsense\n", True),
        ("dump.rdb", lambda c: c, False),
        ("dump.rdb", lambda c: c[: len(c) // 2], True),
        ("dump.rdb", flip, True),
        ("dump.rdb", lambda c: b"no" + c, True),
    ],
)
def test_damage_is_known_from_what_redis_says(
    saved: Path,
    tmp_path: Path,
    file: str,
    change: Callable[[bytes], bytes] | None,
    damaged: bool,
) -> None:
    """Given a file that was cut short, overwritten, or is gone. Expect it to be told from one that
    Redis reads, as it does when only the end of the last command is missing."""
    data = tmp_path / "data"
    shutil.copytree(saved, data, ignore=shutil.ignore_patterns("log", "socket"))
    (path,) = data.glob(file)
    if change is None:
        path.unlink()
    else:
        path.write_bytes(change(path.read_bytes()))
    process = server(data, "no" if file == "dump.rdb" else "yes")
    try:
        poll(lambda: process.poll() is not None or (data / "socket").exists(), SECONDS)
        if damaged:
            process.wait(SECONDS)
        assert (process.poll() is not None) == damaged
    finally:
        process.kill()
        process.wait()
    said = subprocess.run(["sh", "-c", is_damaged(str(data))], check=False)
    assert (said.returncode == 0) == damaged, (data / "log/redis.log").read_text()


@pytest.mark.parametrize("file", ["dump.rdb", f"appendonlydir/*{BASE}"])
@pytest.mark.parametrize("header", [b"REDIS0099", b"VALKEY080"])
def test_what_another_server_saved_is_not_damaged(
    saved: Path, tmp_path: Path, file: str, header: bytes
) -> None:
    """Given files of a newer Redis, or of a Valkey. Expect them to be left where they are."""
    shutil.copytree(saved, tmp_path / "redis", ignore=shutil.ignore_patterns("log", "socket"))
    (path,) = (tmp_path / "redis").glob(file)
    path.write_bytes(header + path.read_bytes()[len(header) :])
    process = server(tmp_path / "redis", "no" if file == "dump.rdb" else "yes")
    assert process.wait(SECONDS) != 0
    (tmp_path / "redis/log").rename(tmp_path / "log")
    for asked, code in ((is_foreign, 0), (is_damaged, 1)):
        said = subprocess.run(["sh", "-c", asked(str(tmp_path))], check=False)
        assert said.returncode == code, (tmp_path / "log/redis.log").read_text()


@pytest.mark.parametrize(
    ("said", "damaged"),
    [
        (("starting", "damaged"), True),
        (("starting", "damaged", "starting"), True),  # supervisord tries again at this moment
        (("starting", "damaged", "starting", "ready"), False),
        (("starting", "damaged", "starting", "ready", "starting"), False),
        (("starting", "ready", "starting", "damaged"), True),
        (("starting",), False),
    ],
)
def test_a_start_without_an_end_says_nothing(
    tmp_path: Path, said: tuple[str, ...], damaged: bool
) -> None:
    """Given a log that ends while Redis is being started. Expect the start before it to count."""
    lines = {
        "starting": "* oO0OoO0OoO0Oo Redis is starting oO0OoO0OoO0Oo",
        "damaged": "# Wrong signature trying to load DB from file",
        "ready": "* Ready to accept connections",
    }
    (tmp_path / "log").mkdir()
    (tmp_path / "log/redis.log").write_text("".join(f"{lines[line]}\n" for line in said))
    done = subprocess.run(["sh", "-c", is_damaged(str(tmp_path))], check=False)
    assert (done.returncode == 0) == damaged
