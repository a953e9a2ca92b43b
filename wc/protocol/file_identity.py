"""Tell whether two hosts see the same file, or separate copies of it."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path

from msgspec import Struct

from faultline_common.files.user_paths import FILE

#: File systems that belong to one machine. Other machines can only reach them through a mount.
DISK_KINDS = ("ext2", "ext3", "ext4", "xfs", "btrfs", "zfs", "f2fs", "tmpfs")
#: File systems that show another machine's files with invented inode numbers, such as sshfs.
RENUMBERING_KINDS = ("fuse", "cifs", "smb3", "9p", "virtiofs", "vboxsf")


class Identity(Struct, array_like=True):
    """What tells a file from a copy that has the same name, size and mtime."""

    file_system: str  # such as "ext4" or "nfs4"
    device: str  # includes the machine's boot ID
    inode: int
    ctime: int

    def is_among(self, others: Mapping[int, Identity]) -> bool:
        """Return True if this file is one of another host's lookalikes, keyed by inode."""
        if self.file_system in RENUMBERING_KINDS:
            return True

        other = others.get(self.inode)
        if other is None or other.ctime != self.ctime:
            return False

        # Machines that were cloned from one image agree on everything except the device.
        are_on_disks = self.file_system in DISK_KINDS and other.file_system in DISK_KINDS
        return self.device == other.device or not are_on_disks


def identify(paths: Iterable[str]) -> dict[str, Identity]:
    """Return the identity of each file on this host, skipping any that has disappeared."""
    boot_id = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    file_systems = _file_systems()

    identities = {}
    for path in paths:
        with suppress(FileNotFoundError):
            status = os.stat(path.removeprefix(FILE))
            file_system = file_systems.get(status.st_dev, "")
            device = f"{boot_id} {status.st_dev}"
            identities[path] = Identity(file_system, device, status.st_ino, status.st_ctime_ns)
    return identities


def _file_systems() -> dict[int, str]:
    """Return the type of each mounted device, without a subtype such as the "sshfs" of FUSE."""
    kinds = {}
    for line in Path("/proc/self/mountinfo").read_text(errors="replace").splitlines():
        major, minor = line.split()[2].split(":")
        kind = line.split(" - ")[1].split()[0]
        kinds[os.makedev(int(major), int(minor))] = kind.partition(".")[0]
    return kinds
