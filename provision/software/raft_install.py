"""The `install-raft` command, which pairs a RedisRaft module with a Redis that can load it."""

from __future__ import annotations

import hashlib
import os
import shutil
import subprocess
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import TypedDict

import requests

from faultline_common.files import atomic_file
from faultline_common.files.file_locks import locked
from faultline_common.reporting.exit_codes import CommandError, UsageError
from faultline_common.reporting.result import Listener, Result
from faultline_common.wording import sentence
from provision.software import raft

#: The release of Redis that we build. RedisRaft needs a module API that Redis 7.0 lacks.
REDIS = "7.2.11"
URL = f"https://github.com/redis/redis/archive/refs/tags/{REDIS}.tar.gz"
SHA256 = "95f9d5c0d44e1f21599a300f6a950fc9d128dfb12066e92886da9cd67c299d7b"
DOWNLOAD_SECONDS = 60
LICENCE = (
    "RedisRaft is not part of faultline. It is licensed under RSALv2 or SSPLv1, which are not open"
    " source licences."
)
Show = Callable[[str], None]


class RaftFiles(TypedDict):
    """The files that `provision` copies to the hosts of a Raft cluster."""

    #: The path of the Redis server in the cache.
    server: str
    #: The path of the RedisRaft module in the cache.
    module: str
    #: Whether both files support `[redis] tls`.
    tls: bool


def run(
    module: str, server: str | None, source: str | None, listener: Listener
) -> Result[RaftFiles]:
    """Test a module with a server, and store both in the cache.

    `server` is a Redis binary, and `source` is a Redis source directory to build. If neither is
    given, the cached server is used. If the cache has no server, Redis is downloaded and built.

    Raises CommandError if any step fails, and leaves the cache's server and module unchanged.
    """
    _check_options(module, server, source)
    cached_server = raft.path(raft.SERVER)
    if not server and not source and cached_server.exists():
        server = str(cached_server)

    folder = cached_server.parent
    folder.mkdir(parents=True, exist_ok=True)
    with (
        locked(folder),
        tempfile.TemporaryDirectory(dir=folder) as work_folder,
        listener.activity(interval=0) as show,
    ):
        # Run the test on copies. The originals may rely on libraries in their own directories,
        # and the hosts do not get those libraries.
        work = Path(work_folder).absolute()
        _copy_executable(module, work / raft.MODULE)
        if not server:
            server = str(_build_redis(source, work, show))
        _copy_executable(server, work / raft.SERVER)

        show("Starting a Raft node as a test")
        _require_node_starts(work)
        _store_in_cache(work)
    return _result()


def _check_options(module: str, server: str | None, source: str | None) -> None:
    """Raise UsageError if the options conflict, or if one names the wrong kind of file."""
    if server and source:
        raise UsageError("--server and --redis-source cannot be used together.")

    for option, file in (("--module", module), ("--server", server)):
        if file is not None and not _is_compiled(file):
            raise UsageError(f"{option} must be a compiled Linux binary, got {file}.")

    if source is not None and not Path(source, "src/server.c").is_file():
        raise UsageError(f"--redis-source must be a directory of Redis's source, got {source}.")


def _copy_executable(original: str, copy: Path) -> None:
    shutil.copyfile(original, copy)
    copy.chmod(0o755)


def _require_node_starts(work: Path) -> None:
    """Raise CommandError unless the server in `work` can start with the module in `work`."""
    script = raft.trial(str(work / raft.SERVER), str(work / raft.MODULE))
    if error := _run_for_error(["sh", "-c", script], work):
        reason = sentence(error.replace(f"{work}/", ""))
        raise CommandError(
            f"The server could not start with this module: {reason}\nPass RedisRaft's"
            " redisraft.so as --module, and Redis 7.2 as --server or --redis-source."
        )


def _store_in_cache(work: Path) -> None:
    for name in (raft.SERVER, raft.MODULE):
        atomic_file.write(raft.path(name), (work / name).read_bytes(), mode=0o755)


def _result() -> Result[RaftFiles]:
    """Describe the server and the module that are now in the cache."""
    server = raft.path(raft.SERVER)
    module = raft.path(raft.MODULE)
    has_tls = raft.has_tls(server) and raft.has_tls(module)

    caveat = "" if has_tls else ", without TLS support"
    lines = [
        f"Installed RedisRaft and Redis in {server.parent}{caveat}.",
        LICENCE,
        'Next, set replication = "raft" under [redis] and run `fab provision`, or run'
        " `fab report --lab 4 --quick`.",
    ]
    return Result(RaftFiles(server=str(server), module=str(module), tls=has_tls), lines)


def _is_compiled(path: str) -> bool:
    if not os.path.isfile(path):
        return False
    with open(path, "rb") as file:
        return file.read(4) == b"\x7fELF"


def _build_redis(source: str | None, work: Path, show: Show) -> Path:
    """Build Redis in `work`, from a copy of `source` or from a download. Return its path."""
    remedy = (
        "Building Redis needs make, a C compiler and OpenSSL's headers (build-essential and"
        " libssl-dev on Debian). To skip the build, pass a Redis 7.2 server as --server."
    )
    if missing := [name for name in ("make", "cc") if not shutil.which(name)]:
        raise CommandError(f"Cannot find {' or '.join(missing)}. {remedy}")

    tree = work / f"redis-{REDIS}"
    if source:
        shutil.copytree(source, tree, symlinks=True, ignore=shutil.ignore_patterns(".git"))
    else:
        show(f"Downloading Redis {REDIS}")
        _download_and_unpack(work)

    show("Building Redis, which takes a few minutes")
    # jemalloc would tie the server to this machine's page size, which the hosts may not share.
    make = ["make", f"-j{os.cpu_count() or 1}", "BUILD_TLS=yes", "MALLOC=libc", "redis-server"]
    if error := _run_for_error(make, tree / "src"):
        raise CommandError(f"Could not build Redis:\n{error}\n{remedy}")
    return tree / "src/redis-server"


def _download_and_unpack(work: Path) -> None:
    archive = work / "redis.tar.gz"
    archive.write_bytes(_download())
    if error := _run_for_error(["tar", "--no-same-owner", "-xzf", str(archive)], work):
        raise CommandError(f"Could not unpack Redis: {error}")


def _download() -> bytes:
    """Return Redis's source archive. Raises CommandError unless it has the expected checksum."""
    remedy = "To work offline, pass Redis 7.2 as --redis-source or --server."
    try:
        response = requests.get(URL, timeout=DOWNLOAD_SECONDS)
        response.raise_for_status()
    except requests.RequestException as error:
        reason = error.response.reason if error.response is not None else "The connection failed"
        raise CommandError(f"Could not download {URL}: {reason}. {remedy}") from None

    checksum = hashlib.sha256(response.content).hexdigest()
    if checksum != SHA256:
        raise CommandError(
            f"The SHA-256 checksum of {URL} must be {SHA256}, got {checksum}. {remedy}"
        )
    return response.content


def _run_for_error(command: list[str], folder: Path) -> str:
    """Run a command. Return the end of its error output if it fails, and "" otherwise."""
    done = subprocess.run(
        command, cwd=folder, stdin=subprocess.DEVNULL, capture_output=True, check=False
    )
    if done.returncode == 0:
        return ""

    last_lines = done.stderr.decode(errors="replace").strip().splitlines()[-10:]
    return "\n".join(last_lines) or f"exit code {done.returncode}"
