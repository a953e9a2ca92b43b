"""Damage one of a program's data files while the program is stopped.

Other users can write to a data directory, and may replace any entry at any moment. We therefore
act as the directory's owner, and open each entry relative to its parent without following links.
Only the path to the directory itself is trusted, because root controls it. With a dedicated disk,
that path contains one of our own symlinks.
"""

import math
import os
import stat
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from fnmatch import fnmatchcase
from random import Random

from faultline_common.wording import sentence
from provision.agent import accounts, history, stalled_disk
from provision.agent.fault_records import Records
from provision.agent.faults import used_bytes
from provision.agent.faults.engine import EndFaults, StartFault
from provision.agent.history import Damage
from provision.agent.programs import lifecycle, supervisord
from provision.agent.programs.copied_files import CHECKSUM_BITS
from provision.agent.protocol import Request

#: The names of the entries that hold no data: Python's bytecode, the workers' temporary files, the
#: input of the sample job, and files that the word count has already set aside as damaged.
SKIPPED_NAMES = ("__pycache__", ".workers", ".sample", "*.damaged", "*.damaged-*")
#: How many files to name if none matches the pattern.
NAMED_FILES = 5
DIRECTORY_FLAGS = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
#: O_NONBLOCK keeps us from waiting for a FIFO that has taken the place of a file.
FILE_FLAGS = os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOCTTY
#: All files with at least this many bytes of data are equally likely to be chosen.
LARGE_FILE_BYTES = 1 << 20


class DamageFile(Request[Damage]):
    """Stop a program, damage one file in `directory`, and start the program again.

    `directory` is relative to the host's directory. `stop` is the fault that keeps the program
    down, and whose timer starts it again if the agent dies. Without `stop`, this is a dry run,
    which only returns what it would change.
    """

    directory: str
    pattern: str
    seed: int
    truncate: bool = False
    stop: StartFault | None = None

    def run(self, folder: str) -> Damage:
        lifecycle.require_power(folder)
        if self.stop is None:
            return self._damage(folder)

        with stalled_disk.lifted(folder):
            self.stop.run(folder)
            try:
                with Records(folder).lock():  # so that no other command starts the program
                    return self._damage_while_stopped(folder, self.stop)
            finally:
                EndFaults(ids=[self.stop.id], wait=False).run(folder)

    def timeout(self) -> float:
        return lifecycle.LONGEST_STOP_SECONDS + super().timeout()

    def _damage_while_stopped(self, folder: str, stop: StartFault) -> Damage:
        program = stop.target
        if supervisord.info(folder, program)["pid"]:
            raise OSError(f"Something started {program} before a file was damaged. Try again.")

        try:
            damage = self._damage(folder)
        except OSError as error:
            others = [record for record in Records(folder).all() if record.id != stop.id]
            if any(lifecycle.kept_down_by(record) == program for record in others):
                raise
            raise OSError(f"{sentence(error)} The program has been restarted.") from None
        history.add_damage(folder, stop.id, damage)
        with suppress(OSError):  # the disk may be full, but the caller must learn of the damage
            history.damage_marker(folder, program).write_bytes(os.fsencode(damage["file"]))
        return damage

    def _damage(self, folder: str) -> Damage:
        rng = Random(self.seed)  # noqa: S311 - must be reproducible
        with _as_owner_of(folder, self.directory) as directory:
            path = self._choose_file(directory, rng)
            with _open_data_file(directory, path, os.O_RDONLY) as file:
                damage = self._plan(file, path, rng)
                if self.stop:
                    with _writable(file), _open_data_file(directory, path, os.O_RDWR) as target:
                        _apply(target, damage)
        return damage

    def _choose_file(self, directory: int, rng: Random) -> str:
        """Choose a file at random, favoring those with more data.

        The square root lets a log win over lock files and the like, but still gives a chance to a
        small file that matters, such as the one with a Raft node's vote.
        """
        paths = self._matching_files(directory)
        weights = [math.sqrt(_amount_of_data(directory, path)) for path in paths]
        if not any(weights):
            raise OSError(
                f"The matching files in {self.directory}/ only contain zeros, such as {paths[0]!r}."
                " Write some data first."
            )
        return rng.choices(paths, weights)[0]

    def _matching_files(self, directory: int) -> list[str]:
        """Return the data files whose path, or the end of it, matches the pattern."""
        paths = sorted(_data_files(directory))
        if not paths:
            raise OSError(f"There is no data file in {self.directory}/ yet. Write some data first.")

        matches = [path for path in paths if fnmatchcase(f"/{path}", f"*/{self.pattern}")]
        if not matches:
            names = [repr(path) for path in paths[:NAMED_FILES]]
            if len(paths) > NAMED_FILES:
                names.append(f"and {len(paths) - NAMED_FILES:,} more")
            raise OSError(
                f"No data file in {self.directory}/ matches --files {self.pattern!r}."
                f" Choose from {', '.join(names)}."
            )
        return matches

    def _plan(self, file: int, path: str, rng: Random) -> Damage:
        # A share of the data is drawn, so that a replay hits about the same place in a file that
        # is slightly longer or shorter.
        size = os.fstat(file).st_size
        offset = used_bytes.offset_at(file, rng.random())
        if offset is None:
            raise _changed(path)
        if self.truncate:
            return Damage(file=path, size=size, new_size=offset)

        bit = rng.randrange(8)
        content = os.pread(file, 1, offset)
        if not content:
            raise _changed(path)
        old_byte = content[0]
        new_byte = old_byte ^ (1 << bit)
        return Damage(
            file=path, size=size, offset=offset, bit=bit, old_byte=old_byte, new_byte=new_byte
        )


def _amount_of_data(directory: int, path: str) -> int:
    try:
        with _open_data_file(directory, path, os.O_RDONLY) as file:
            return used_bytes.count(file, LARGE_FILE_BYTES)
    except OSError:  # during a dry run, the program may remove or replace its files
        return 0


@contextmanager
def _writable(file: int) -> Iterator[None]:
    """Let us write to a file during the block, because a failing disk ignores permissions."""
    mode = stat.S_IMODE(os.fstat(file).st_mode)
    os.fchmod(file, mode | stat.S_IWUSR)
    try:
        yield
    finally:
        os.fchmod(file, mode)
        os.fsync(file)


def _apply(file: int, damage: Damage) -> None:
    """Change a file durably. Like a failing disk, this leaves its modification time alone."""
    before = os.fstat(file)
    if "new_size" in damage:
        os.ftruncate(file, damage["new_size"])
    else:
        os.pwrite(file, bytes([damage["new_byte"]]), damage["offset"])
    os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
    os.fsync(file)


@contextmanager
def _opened(path: str, flags: int, parent: int | None = None) -> Iterator[int]:
    descriptor = os.open(path, flags, dir_fd=parent)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


@contextmanager
def _subdirectory(directory: int, names: Sequence[str]) -> Iterator[int]:
    """Open the directory that `names` lead to, one level at a time."""
    with ExitStack() as descriptors:
        for name in names:
            directory = descriptors.enter_context(_opened(name, DIRECTORY_FLAGS, directory))
        yield directory


@contextmanager
def _as_owner_of(folder: str, relative_path: str) -> Iterator[int]:
    """Open a data directory, and run the block with the permissions of its owner."""
    first_name, *other_names = relative_path.split("/")
    with (
        _opened(f"{folder}/{first_name}", os.O_RDONLY | os.O_DIRECTORY) as top,  # may be our link
        _subdirectory(top, other_names) as directory,
    ):
        owner = os.fstat(directory)
        with accounts.acting_as(owner.st_uid, owner.st_gid):
            yield directory


def _data_files(directory: int) -> list[str]:
    """Return the relative paths of the files in and below a directory that we may damage."""
    paths = []
    for name in os.listdir(directory):
        if any(fnmatchcase(name, pattern) for pattern in SKIPPED_NAMES):
            continue

        # Skip an entry that has just been removed or replaced, or that its owner cannot read.
        with suppress(FileNotFoundError, NotADirectoryError, PermissionError):
            status = os.lstat(name, dir_fd=directory)
            if _is_data_file(status):
                paths.append(name)
            elif stat.S_ISDIR(status.st_mode):
                with _subdirectory(directory, [name]) as child:
                    paths += [f"{name}/{path}" for path in _data_files(child)]
    return paths


def _is_data_file(status: os.stat_result) -> bool:
    # Another hard link to the file could be outside the directory.
    if not stat.S_ISREG(status.st_mode) or status.st_nlink != 1:
        return False

    is_ours = status.st_uid == os.geteuid() and bool(status.st_mode & stat.S_IRUSR)
    is_as_shipped = status.st_mtime < 2**CHECKSUM_BITS  # such as the program's code
    return is_ours and status.st_size > 0 and not is_as_shipped


@contextmanager
def _open_data_file(directory: int, path: str, access: int) -> Iterator[int]:
    """Open a file that `_data_files` has listed. Raises OSError if it has been replaced."""
    *parent_names, name = path.split("/")
    with ExitStack() as descriptors:
        try:
            parent = descriptors.enter_context(_subdirectory(directory, parent_names))
            file = descriptors.enter_context(_opened(name, access | FILE_FLAGS, parent))
            # Ask the directory, because a hard link to another file may have been removed since.
            status = os.lstat(name, dir_fd=parent)
        except OSError as error:
            raise OSError(f"Cannot open {path!r}: {error.strerror}. Try again.") from None

        if not (_is_data_file(status) and os.path.samestat(status, os.fstat(file))):
            raise _changed(path)
        yield file


def _changed(path: str) -> OSError:
    return OSError(f"{path!r} changed before it could be damaged. Try again.")
