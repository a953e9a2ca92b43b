"""Make a program's directory usable for a fault's command. Runs as the program's user.

    python -m provision.agent.programs.restore DIRECTORY ARCHIVE

A fault may delete or lock the directory that holds its own scripts. This gives the user access to
the directory again, and puts back the files in ARCHIVE that are missing or empty. Other files keep
their contents, because the program or the fault may have changed them on purpose.
"""

import os
import stat
import sys
import tarfile
from pathlib import Path

from faultline_common.files import atomic_file
from provision.agent.programs import prepare


def main(directory: str, archive: str) -> None:
    work_folder = Path(directory)
    work_folder.mkdir(mode=0o700, exist_ok=True)
    prepare.unlock(work_folder)

    if not os.listdir(work_folder):
        _write(work_folder / prepare.WAS_EMPTY, b"", mode=0o600, checksum=0)

    with tarfile.open(archive) as tar:
        for member in tar:
            _restore(tar, member, work_folder)


def _restore(tar: tarfile.TarFile, member: tarfile.TarInfo, work_folder: Path) -> None:
    for parent in reversed(Path(member.name).parents):
        (work_folder / parent).mkdir(exist_ok=True)
        prepare.unlock(work_folder / parent)

    path = work_folder / member.name
    content = tar.extractfile(member)
    if content is None:  # the member is a directory
        path.mkdir(exist_ok=True)
    elif not path.exists() or (member.size and not path.stat().st_size):
        _write(path, content.read(), mode=member.mode, checksum=member.mtime)
    else:
        read_and_execute = member.mode & (stat.S_IRUSR | stat.S_IXUSR)
        path.chmod(path.stat().st_mode | read_and_execute)


def _write(path: Path, content: bytes, *, mode: int, checksum: float) -> None:
    """Write a whole file or none of it. As in prepare.py, its mtime marks it as one of ours."""
    atomic_file.write(path, content, mode=mode)
    os.utime(path, (checksum, checksum))


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except OSError as error:
        sys.exit(f"Cannot restore the program's files: {error}")
