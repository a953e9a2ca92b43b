"""Look at the word count's data on a host's disk, where the word count cannot be asked."""

import os
import time
from contextlib import suppress
from pathlib import Path
from typing import TypedDict

from faultline_common.protocol.messages import RequestError
from faultline_migrations import FORMAT_FILE, UNNUMBERED
from provision.agent.protocol import ON_DISK, Request

#: What Redis logs once it has loaded its saved data.
LOADED = "Ready to accept connections"
#: What Redis logs when it exits because its saved data is unreadable.
UNREADABLE = (
    "Wrong signature",
    "RDB ERROR DETECTED",
    "Internal error in RDB",
    "reading the append only file",
    "Unable to obtain the AOF file",
    "AOF MANIFEST FILE ERROR",
)
#: How many lines at the end of Redis's log cover its last attempt to start, and their maximum size.
LOG_LINES = 50
LOG_BYTES = 1 << 16
#: How many lines of a log to quote in an error.
QUOTED_LINES = 5
#: How a checkpoint starts if Valkey wrote it.
VALKEY = b"VALKEY"
#: The files that have been set aside, by wc/backends/redis/start.py or wc/transfer/saved_result.py.
SET_ASIDE = ("redis/*.damaged-*", "sentinel/*.damaged-*", "jobs/.results/*.damaged")
#: For how long `fab status` mentions such a file, in seconds.
RECENT_SECONDS = 3600


class DataFiles(TypedDict):
    """What the names of a host's files reveal. They do not show whether anything is intact."""

    jobs: list[str]
    has_redis_files: bool


class ListDataFiles(Request[DataFiles]):
    """List the jobs that have a directory or a saved result, and look for Redis's data."""

    def run(self, folder: str) -> DataFiles:
        jobs = Path(folder, "jobs")
        if jobs.is_symlink() and not jobs.is_dir():
            raise RequestError("failed", "Its disk is not mounted.")

        started = {path.parent.name for path in jobs.glob("[!.]*/spec.json")}
        saved = {path.stem for path in jobs.glob(".results/*.sqlite")}
        redis_paths = Path(folder, "redis").rglob("*")
        has_redis_files = any(path.is_file() for path in redis_paths)
        return DataFiles(jobs=sorted(started | saved), has_redis_files=has_redis_files)


class ReadFormat(Request[int]):
    """Return the format of the host's data, or 0 if it has none yet."""

    def run(self, folder: str) -> int:
        with suppress(OSError, ValueError):
            number = int(Path(folder, FORMAT_FILE).read_bytes())
            if number > 0:
                return number

        has_data = any(os.path.exists(f"{folder}/{name}") for name in ("etc", *ON_DISK))
        return UNNUMBERED if has_data else 0


class DamageReport(TypedDict):
    """The same as DamageFacts in wc/protocol/host_state.py, which the agent cannot import."""

    host: str
    text: str
    command: str


def find_damage(folder: str) -> list[DamageReport]:
    """Describe any damage to saved results, and to the files of Redis and Sentinel."""
    host = Path(folder).name
    damage = []
    if copies := _recently_set_aside(folder):
        text = f"Damaged data was set aside as {', '.join(copies)}."
        damage.append(DamageReport(host=host, text=text, command=""))
    if _has_refused_its_data(folder):
        text = "Redis cannot read its data files."
        damage.append(DamageReport(host=host, text=text, command="fab provision"))
    return damage


def _recently_set_aside(folder: str) -> list[str]:
    copies = []
    for pattern in SET_ASIDE:
        for path in sorted(Path(folder).glob(pattern)):
            with suppress(FileNotFoundError):  # a newer copy is replacing it
                if time.time() - path.lstat().st_ctime < RECENT_SECONDS:
                    copies.append(str(path.relative_to(folder)))
    return copies


def _has_refused_its_data(folder: str) -> bool:
    """Return True if Redis's last completed attempt to start failed because of its data."""
    for line in reversed(_end_of_log(folder, "redis")):
        if LOADED in line:
            return False
        if any(message in line for message in UNREADABLE):
            return True
    return False


def _end_of_log(folder: str, program: str) -> list[str]:
    try:
        with Path(folder, f"log/{program}.log").open("rb") as log:
            log.seek(max(0, log.seek(0, os.SEEK_END) - LOG_BYTES))
            return log.read().decode(errors="replace").splitlines()[-LOG_LINES:]
    except OSError:
        return []


def is_damaged(folder: str) -> bool:
    """Return True if Redis failed to start because of corrupt data.

    Data written by an incompatible server is not considered corrupt.
    """
    return _has_refused_its_data(folder) and not is_from_other_server(folder)


def is_from_other_server(folder: str) -> bool:
    """Return True if Redis's data was saved by Valkey or a newer Redis.

    This checks the files' headers too, because Redis reports Valkey's files as corrupt.
    """
    log = "\n".join(_end_of_log(folder, "redis"))
    if "handle RDB format version" in log:
        return True

    data = Path(folder, "redis")
    saved = [data / "dump.rdb", *data.glob("appendonlydir/*.rdb")]
    return "Redis version=" in log and any(_is_valkeys(path) for path in saved)


def _is_valkeys(path: Path) -> bool:
    with suppress(OSError), path.open("rb") as file:
        return file.read(len(VALKEY)) == VALKEY
    return False


class ExplainFailure(Request[str]):
    """Return the end of a program's log. For our own Redis, also suggest a fix for bad data."""

    program: str
    is_redis: bool = False

    def run(self, folder: str) -> str:
        lines = _end_of_log(folder, self.program)[-QUOTED_LINES:]
        if self.is_redis and is_damaged(folder):
            lines.append(
                "The saved Redis data is damaged. Run `fab provision` again to move it aside."
            )
        if self.is_redis and is_from_other_server(folder):
            lines.append(
                "This Redis cannot read data saved by a different server version. Set [redis]"
                " server to that version, or destroy the cluster."
            )
        return "\n".join(lines)
