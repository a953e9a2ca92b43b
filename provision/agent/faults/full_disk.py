"""Fill this host's disk (disk.py) by one file, or remove that. Runs as root.

    python -m faults.host.filler fill|remove FOLDER

The file's blocks are reserved and not written, so they take no room on the machine's disk.
"""

from __future__ import annotations

import errno
import os
import sys

from .disk import Disk, sync

#: The second takes a last block, for which the first would need another to list it.
NAMES = ("filler", "filler.rest")
#: Programs may free blocks meanwhile.
TRIES = 10


def fill(disk: Disk) -> None:
    disk.check()
    for name in NAMES * TRIES:
        with (disk.point / name).open("ab") as file:
            try:
                os.posix_fallocate(file.fileno(), 0, disk.image.stat().st_size)
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
            os.fsync(file)  # it outlasts a power cut
            if not (free := os.fstatvfs(file.fileno()).f_bavail):
                return
    raise OSError(f"{free} blocks of its disk stay free")


def remove(disk: Disk) -> None:
    if disk.image.exists():
        disk.mount()
        for name in NAMES:
            (disk.point / name).unlink(missing_ok=True)
        sync(disk.point)


if __name__ == "__main__":
    verb, folder = sys.argv[1:]
    try:
        with (disk := Disk(folder)).lock():
            {"fill": fill, "remove": remove}[verb](disk)
    except OSError as error:
        sys.exit(str(error))
