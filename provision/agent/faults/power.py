"""Cut this host's power, and bring it back. Runs as root.

    python -m faults.host.power freeze FOLDER TIME  # stop all its processes; a cut is then due
    python -m faults.host.power cut FOLDER          # kill them, and drop what is not synced
    python -m faults.host.power on FOLDER NAME...   # do a cut that is due, and start these programs

A copy of the image (disk.py) has what reached the device, and nothing of the file system's cache.
supervisord stays, as the host's means to start. `cut` prints what the last cut did, as JSON: the
process ids of the programs, by name, and the bytes by which files have become shorter, by path.
"""

from __future__ import annotations

import json
import os
import re
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from . import engine, family, halt, supervised
from .disk import Disk, opened, run
from .family import Family, Member

DUE, DONE = "run/power-cut.due", "run/power-cut.done"
#: Most seconds until the moment of a cut: this host's clock may be wrong.
LONGEST_WAIT = 2.0
#: Seconds after which a disk that is still being written is given up.
QUIET_SECONDS = 60.0
#: The columns of a device's `stat` with its writes, requests in flight, and discards.
WRITES, IN_FLIGHT, DISCARDS = 4, 8, 11


def freeze(data: str, moment: str) -> None:
    """`moment` is in seconds since the epoch."""
    names, host = supervised.names(data), _processes(data)
    Path(data, DONE).unlink(missing_ok=True)
    Path(data, DUE).touch()
    members = host.members()
    time.sleep(min(max(0.0, float(moment) - time.time()), LONGEST_WAIT))
    for member in members:
        member.send(signal.SIGSTOP)
    host.pause()
    for name in names:
        halt.begin(data, name)  # its SIGTERM stays pending


def cut(data: str) -> None:
    _cut_if_due(data)
    if not Path(data, DONE).exists():
        raise OSError("the cut has failed, and nothing is lost: run it again")
    print(Path(data, DONE).read_text())


def on(data: str, *names: str) -> None:
    _cut_if_due(data)
    if (disk := Disk(data)).image.exists():
        disk.mount()
    kept_down = set(map(engine.keeps_down, engine.records_of(data).all()))
    for name in names:
        if name not in kept_down:
            supervised.call(data, "startProcess", name, False)


def _cut_if_due(data: str) -> None:
    if not Path(data, DUE).exists():
        return
    disk = Disk(data)
    try:
        killed = _kill(data)
        disk.mount()
        Path(data, DONE).write_text(json.dumps([killed, _drop_cache(disk, data)]))
    finally:
        Path(data, DUE).unlink()  # a cut that fails must not keep the host down
        disk.copy.unlink(missing_ok=True)
        disk.mount()


def _processes(data: str) -> Family:
    if not (supervisord := family.look(Path(data, "run/supervisord.pid").read_text().strip())):
        raise OSError("supervisord does not run: fab provision")
    return Family(supervisord, with_top=False)


def _kill(data: str) -> dict[str, int]:
    names = supervised.names(data)  # it answers, so its process id is not another's by now
    pids = {name.rpartition(":")[2]: supervised.find(data, name) for name in names}
    members = _processes(data).members()
    reapers = [member for member in members if family.is_reaper(member.pid)]
    for member in reversed(members):
        member.send(family.KILL_PROGRAM if member in reapers else signal.SIGKILL)
    for reaper in reapers:
        reaper.send(signal.SIGCONT)
    for name in names:
        halt.begin(data, name)
        halt.finish(data, name, 0)
    return {name: pid for name, pid in pids.items() if pid}


def _drop_cache(disk: Disk, data: str) -> dict[str, int]:
    device = disk.device()
    assert device  # noqa: S101 - it was just mounted
    # While this is open, the file system is only taken out of sight, and does not write its cache.
    with opened(disk.point) as old:
        disk.unmount()
        for other in _others(data, os.stat("redis", dir_fd=old)):
            Family(other, with_top=True).kill()
        deadline, copied = time.monotonic() + QUIET_SECONDS, None
        while (counts := _counts(device)) != copied or counts[1]:
            if time.monotonic() > deadline:
                raise OSError(f"a process that is not the host's keeps writing to {disk.point}")
            copied = counts if not counts[1] else None
            try:
                run("cp", "--sparse=always", disk.image, disk.copy)
            except OSError as error:
                raise OSError(
                    f"{error}: a cut needs room for a copy; this one lost nothing"
                ) from None
        disk.take_copy()
        disk.mount()
        with opened(disk.point) as new:
            had, has = _sizes(old), _sizes(new)
    return {path: less for path, size in had.items() if (less := size - has.get(path, 0)) > 0}


def _counts(device: Path) -> list[int]:
    columns = (device / "stat").read_text().split()
    return [int(columns[number]) for number in (WRITES, IN_FLIGHT, DISCARDS)]


def _others(data: str, redis: os.stat_result) -> list[Member]:
    """Return the word count's processes that can write the disk, and are not supervisord's.

    These are commands on this host, the checkpoint of a Redis that was killed, and workers of this
    machine's other hosts that have a file there open. `redis` is the status of Redis' folder.
    """
    config = re.compile(rf"\0({re.escape(os.path.dirname(data))}/[^/]+)/etc/wc\.json\0")
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            named = config.search(os.fsdecode((process / "cmdline").read_bytes()))
            is_redis = 0 != process.stat().st_uid == redis.st_uid
            uses_disk = (named or is_redis) and redis.st_dev in _devices(process)
            if uses_disk or (named and named[1] == data):
                found.append(family.look(process.name))
    return [member for member in found if member]


def _devices(process: Path) -> Iterator[int]:
    for file in (process / "cwd", *(process / "fd").iterdir()):
        with suppress(OSError):  # it was closed
            yield file.stat().st_dev


def _sizes(folder: int) -> dict[str, int]:
    sizes = {}
    for path, _, names, parent in os.fwalk(dir_fd=folder):
        for name in names:
            with suppress(OSError):
                sizes[f"{path}/{name}"[2:]] = os.lstat(name, dir_fd=parent).st_size
    return sizes


if __name__ == "__main__":
    verb, folder, *words = sys.argv[1:]
    try:
        with Disk(folder).lock():
            globals()[verb](folder, *words)
    except OSError as error:
        sys.exit(str(error))
