"""Fill this host's disk (provision/agent/dedicated_disk.py) with a large file.

The file's blocks are allocated but never written, so they take up no space on the real disk.
"""

import errno
import os
from pathlib import Path
from typing import ClassVar

from faultline_common.files.atomic_file import sync
from provision.agent.dedicated_disk import Disk, locked_disk
from provision.agent.fault_records import Record, Records
from provision.agent.faults.fault import Fault
from provision.agent.traits import Trait

#: The second file claims the last block, which the first could not do without an extra metadata
#: block.
NAMES = ("filler", "filler.rest")
#: Try several times, because programs may free blocks in the meantime.
TRIES = 10


class FillDisk(Fault):
    survives_reboot: ClassVar[bool] = True

    def prepare(self, folder: str) -> None:
        with locked_disk(folder) as disk:
            disk.check()

    def inject(self, folder: str, record: Record) -> None:
        with locked_disk(folder) as disk:
            fill(disk)

    def heal(self, folder: str, record: Record) -> None:
        for other in Records(folder).all():
            is_other_active_fault = other.id != record.id and not other.has_expired
            if is_other_active_fault and Trait.FILLS_DISK in other.traits:
                return  # that fault still needs the disk to be full

        with locked_disk(folder) as disk:
            remove(disk)

    def check(self, folder: str, record: Record) -> str:
        with locked_disk(folder) as disk:
            disk.check()
            # After the deadline, healing another fault may delete the file.
            if (disk.point / NAMES[0]).exists() or record.has_expired:
                return ""
        return "the file that filled the disk was deleted"


def fill(disk: Disk) -> None:
    """Take every free block of a disk. Raises OSError if some remain."""
    disk.check()
    for _ in range(TRIES):
        for name in NAMES:
            free_blocks = _grow(disk.point / name, disk.image.stat().st_size)
            if not free_blocks:
                return
    raise OSError(f"Could not fill the disk completely (free blocks: {free_blocks}).")


def _grow(path: Path, size: int) -> int:
    """Grow a file as close to `size` bytes as possible, and return the disk's free blocks."""
    with path.open("ab") as file:
        try:
            os.posix_fallocate(file.fileno(), 0, size)
        except OSError as error:
            if error.errno != errno.ENOSPC:  # running out of space is the point
                raise
        os.fsync(file)  # so that the file survives a power cut
        return os.fstatvfs(file.fileno()).f_bavail


def remove(disk: Disk) -> None:
    if disk.image.exists():
        disk.mount()
        for name in NAMES:
            (disk.point / name).unlink(missing_ok=True)
        sync(disk.point)
