"""Fill this host's disk (disk.py) by one file, or remove that. Runs as root.

    python -m faults.host.filler fill|remove FOLDER

The file's blocks are reserved and not written, so they take no room on the machine's disk.
"""

from __future__ import annotations

import errno
import os
import sys

from .disk import Disk, sync

#: Programs may free blocks meanwhile.
TRIES = 20


def fill(disk: Disk) -> None:
    disk.check()
    with (disk.point / "filler").open("ab") as file:
        for _ in range(TRIES):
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
        (disk.point / "filler").unlink(missing_ok=True)
        sync(disk.point)


if __name__ == "__main__":
    verb, folder = sys.argv[1:]
    try:
        with (disk := Disk(folder)).lock():
            {"fill": fill, "remove": remove}[verb](disk)
    except OSError as error:
        sys.exit(str(error))
