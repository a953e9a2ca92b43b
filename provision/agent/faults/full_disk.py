"""Fill this host's disk (provision/agent/dedicated_disk.py) with a large file.

The file's blocks are allocated but never written, so they take up no space on the real disk.
"""

import errno
import os
from typing import ClassVar

from faultline_common.files.atomic_file import sync
from provision.agent.dedicated_disk import Disk
from provision.agent.fault_records import Record, Records
from provision.agent.faults.fault import Fault

#: The second file claims the last block, which the first could not do without an extra metadata
#: block.
NAMES = ("filler", "filler.rest")
#: Try several times, because programs may free blocks in the meantime.
TRIES = 10


class FillDisk(Fault):
    survives_reboot: ClassVar[bool] = True

    def prepare(self, folder: str) -> None:
        with (disk := Disk(folder)).lock():
            disk.check()

    def inject(self, folder: str, record: Record) -> None:
        with (disk := Disk(folder)).lock():
            fill(disk)

    def heal(self, folder: str, record: Record) -> None:
        others = (one for one in Records(folder).all() if one.id != record.id and one.seconds_left)
        if not any(other.fault == record.fault for other in others):
            with (disk := Disk(folder)).lock():
                remove(disk)

    def check(self, folder: str, record: Record) -> str:
        with (disk := Disk(folder)).lock():
            disk.check()
            # After the deadline, healing another fault may delete the file.
            is_deleted = not (disk.point / NAMES[0]).exists() and record.seconds_left
        return "the file that filled the disk was deleted" if is_deleted else ""


def fill(disk: Disk) -> None:
    disk.check()
    for name in NAMES * TRIES:
        with (disk.point / name).open("ab") as file:
            try:
                os.posix_fallocate(file.fileno(), 0, disk.image.stat().st_size)
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
            os.fsync(file)  # so that the file survives a power cut
            if not (free := os.fstatvfs(file.fileno()).f_bavail):
                return
    raise OSError(f"Could not fill the disk completely (free blocks: {free}).")


def remove(disk: Disk) -> None:
    if disk.image.exists():
        disk.mount()
        for name in NAMES:
            (disk.point / name).unlink(missing_ok=True)
        sync(disk.point)
