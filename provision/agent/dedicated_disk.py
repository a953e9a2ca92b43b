"""Manage a host's dedicated disk, a loop-mounted ext4 image that holds its data.

FOLDER/disk.img is mounted at FOLDER/disk, and each directory in ON_DISK is a symlink into that
mount. While the image is unmounted, the links dangle, so no program can start without its data.

Every step is safe to interrupt and retry, because the location of the data is always clear. If
FOLDER/NAME is a real directory, it holds the data. Otherwise, the data is in the image.
"""

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Literal

from faultline_common.files import file_locks
from faultline_common.files.atomic_file import opened, sync
from faultline_common.waiting import attempts
from provision.agent import system_commands
from provision.agent.protocol import ON_DISK, Request

#: `discard` keeps the image sparse. `noinit_itable` prevents background writes by the kernel.
OPTIONS = "loop,nosuid,nodev,discard,noinit_itable"
#: The fraction of a new image that is available for data, allowing for ext4's overhead.
ROOM = 0.8
RELEASE_SECONDS = 30.0
#: Copying can take arbitrarily long, and a command that outlives us must keep holding the disk
#: lock.
run = partial(system_commands.run, limited=False, close_fds=False)


class ManageDisk(Request[None]):
    """A request to call a `Disk` method on the host.

    `size` is the disk size in bytes, and is passed to `Disk.make` and `Disk.move`.
    """

    step: Literal["check", "make", "mount", "move", "remove"]
    size: int | None = None

    def run(self, folder: str) -> None:
        with (disk := Disk(folder)).lock():
            getattr(disk, self.step)(*[] if self.size is None else [self.size])


class Disk:
    """A host's disk image and its mount point. Methods raise OSError on failure."""

    def __init__(self, folder: str) -> None:
        self.folder = Path(os.path.realpath(folder))
        self.image, self.point = self.folder / "disk.img", self.folder / "disk"
        self.copy, self._aside = self.folder / "disk.new", self.folder / "disk.tmp"

    @contextmanager
    def lock(self) -> Iterator[None]:
        with opened(self.folder) as folder:
            file_locks.lock(folder)
            os.set_inheritable(folder, True)  # a `cp` that outlives this process keeps the lock
            yield

    def device(self) -> Path | None:
        """Return the mounted device's directory in /sys, or None if nothing is mounted.

        Raises OSError if something other than this image is mounted.
        """
        if not os.path.ismount(self.point):
            return None
        number = self.point.stat().st_dev
        device = Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}")
        if not self._is_ours(device):
            raise OSError(
                f"A disk other than {self.image} is mounted at {self.point}. Unmount it manually."
            )
        return device

    def check(self) -> None:
        """Raise OSError unless the image is mounted and holds all of the host's data."""
        if not (self.device() and all((self.folder / name).is_symlink() for name in ON_DISK)):
            raise OSError("This host's data is not on a dedicated disk. Run `fab provision`.")

    def make(self, size: int) -> None:
        """Check that the data fits in `size` bytes, then create and mount the image if needed."""
        there = [f"{self.folder / name}/" for name in ON_DISK if (self.folder / name).exists()]
        used = int(run("du", "-scxB1", *there).split()[-2]) if there else 0
        if self._size() != size and used > size * ROOM:
            raise OSError(
                f"The disk is too small for this host's {used >> 20} MiB of data. Set disk ="
                f' "{int(used / ROOM) // 2**20 + 1}MiB" or more under [cluster].'
            )
        if self._exists():
            return
        self.copy.unlink(missing_ok=True)
        self.copy.touch(0o600)
        os.truncate(self.copy, size)
        run("mkfs.ext4", "-q", "-F", "-b", "4096", "-m", "0", "-E", "lazy_journal_init", self.copy)
        self.take_copy()
        try:
            self._attach()
        except OSError:
            self.image.unlink()
            self.point.rmdir()
            raise

    def take_copy(self) -> None:
        """Atomically replace the disk image with the copy at `self.copy`."""
        sync(self.copy)
        self.copy.replace(self.image)
        sync(self.folder)

    def mount(self) -> None:
        self._attach()
        for name in ON_DISK:
            link = self.folder / name
            if not link.exists():  # the link or its target is missing
                (self.point / name).mkdir(exist_ok=True)
            if not os.path.lexists(link):
                link.symlink_to(f"{self.point.name}/{name}")

    def unmount(self) -> None:
        if self.device():
            run("umount", "--lazy", self.point)
        # This also unmounts it in the mount namespaces of other hosts' programs.
        with suppress(FileNotFoundError, NotADirectoryError):
            self.point.rmdir()

    def move(self, size: int) -> None:
        """Move the data into an image of the given size, or out of the image if `size` is 0.

        All programs must be stopped first.
        """
        self.folder.chmod(0o700)  # stop other users from planting symlinks while root copies
        try:
            if self._exists() and self._size() != size:
                self._move_out()
            if size:
                self.make(size)
                self._move_in()
        finally:
            self.folder.chmod(0o755)

    def remove(self) -> None:
        """Unmount the image, and wait until its device is free."""
        self.unmount()
        for _ in attempts(RELEASE_SECONDS, every=0.02):
            used = [path.name for path in Path("/sys/block").iterdir() if self._is_ours(path)]
            if not used:
                return
        raise OSError(
            f"The disk is still in use. Run `fuser -vm /dev/{used[0]}` to find the process."
        )

    def _move_in(self) -> None:
        self.mount()
        self._clear(self._aside)
        self._aside.mkdir()
        for path in (self.folder / name for name in ON_DISK):
            if not path.is_symlink():
                self._copy(path, self.point / path.name)
                path.rename(self._aside / path.name)
                self.mount()
        run("sync", "-f", self.point)
        sync(self.folder)
        self._clear(self._aside)

    def _move_out(self) -> None:
        self.mount()
        for path in (self.folder / name for name in ON_DISK):
            if path.is_symlink():
                self._copy(self.point / path.name, self._aside)
                path.unlink()
                self._aside.rename(path)
        sync(self.folder)
        self._clear(self._aside)
        self.unmount()
        self.point.symlink_to(".")  # programs may have saved the resolved path to their data
        self.copy.unlink(missing_ok=True)
        self.image.unlink(missing_ok=True)

    def _copy(self, source: Path, target: Path) -> None:
        self._clear(target)
        run("cp", "-aT", source, target)
        run("sync", "-f", target)

    def _clear(self, folder: Path) -> None:
        if folder.exists():
            shutil.rmtree(folder)

    def _attach(self) -> None:
        if not self.device():
            if self.point.is_symlink():
                self.point.unlink()
            self.point.mkdir(exist_ok=True)
            # `mount` reuses the image's loop device if it has one, so it is never mounted twice.
            run("mount", "-t", "ext4", "-o", OPTIONS, self.image, self.point)

    def _exists(self) -> bool:
        return bool(self.device()) or self.image.exists()

    def _size(self) -> int | None:
        return self.image.stat().st_size if self.image.exists() else None

    def _is_ours(self, device: Path) -> bool:
        with suppress(OSError):  # not a loop device, or not in use
            file = (device / "loop/backing_file").read_text().removesuffix("\n")
            return file.removesuffix(" (deleted)") == str(self.image)
        return False
