"""Keep this host's disk frozen while a stall is active, except when another fault needs it.

A process that waits for a frozen file system cannot be paused or killed. Any fault that may stop a
process or write to the disk therefore lifts the stall while it is being injected or healed. The
disk is frozen again afterwards, so neither fault has to wait for the other one.

Every change is made under one lock, whose holder takes no other locks. A process that has lifted
the stall holds a shared lock on a second file, which the kernel releases if the process dies.
"""

from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from pathlib import Path
from typing import IO

from faultline_common.files import file_locks
from provision.agent.dedicated_disk import Disk
from provision.agent.fault_records import CorruptRecordError, Record, Records
from provision.agent.traits import Trait

#: A fault that has only these traits can be injected and healed while the disk is frozen.
WORKS_WHILE_STALLED = frozenset(
    (Trait.STALLS_DISK, Trait.CUTS_OFF, Trait.SLOWS, Trait.CRASHES, Trait.SKEWS_CLOCK)
)
#: Matches a part of a map-reduce job's working directory, from the cluster's directory. On a local
#: cluster, the workers of every host write to that directory, although it is on one host's disk.
SHARED_WORK = "*/jobs/.*/notes"


def begin(folder: str, record: Record) -> None:
    """Make a recorded stall take effect, either now or as soon as no other fault needs the disk."""
    with _changing(folder):
        Records(folder).watch(record)
        if not _is_lifted(folder):
            Disk(folder).freeze()


def end(folder: str, record: Record) -> None:
    """End a stall, and thaw the disk unless another stall is active."""
    # Someone may have deleted the host's directory, which must not leave the disk frozen.
    with _changing(folder) if Records(folder).folder.exists() else nullcontext():
        Records(folder).unwatch(record)
        if not _has_active_stall(folder):
            Disk(folder).thaw()


def end_all(folder: str) -> None:
    """End every stall, and remove its record."""
    records = Records(folder)
    for stall in _recorded_stalls(folder):
        with records.lock():
            if records.exists(stall.id):
                end(folder, stall)
                records.close(stall)


def was_thawed(folder: str) -> bool:
    """Return True if the disk should be frozen, but is not."""
    with _changing(folder):
        should_be_frozen = _has_active_stall(folder) and not _is_lifted(folder)
        return should_be_frozen and not Disk(folder).is_frozen()


def lifted_for(folder: str, traits: Sequence[str]) -> AbstractContextManager[None]:
    """Return the context in which to inject or heal a fault that has these traits."""
    return nullcontext() if WORKS_WHILE_STALLED.issuperset(traits) else lifted(folder)


@contextmanager
def lifted(folder: str) -> Iterator[None]:
    """Keep the disks that a host uses writable during the block, even if a stall begins."""
    with ExitStack() as lifts:
        for owner in _owners_of_used_disks(folder):
            lifts.enter_context(_lifted_on(owner))
        yield


def _owners_of_used_disks(folder: str) -> set[str]:
    """Return the directories of the hosts whose disks this host's programs may be waiting for."""
    if not Path(folder, "disk.img").exists():
        return set()
    sharing_hosts = {str(path.parents[2]) for path in Path(folder).parent.glob(SHARED_WORK)}
    return {folder, *sharing_hosts}


@contextmanager
def _lifted_on(folder: str) -> Iterator[None]:
    with _open_lift_file(folder) as lift:
        with _changing(folder):
            file_locks.lock(lift.fileno(), shared=True)
            if _recorded_stalls(folder):
                Disk(folder).thaw()
        try:
            yield
        finally:
            # If this fails, the stall's timer reports that it has ended early.
            with suppress(OSError), _changing(folder):
                lift.close()
                if _has_active_stall(folder) and not _is_lifted(folder):
                    Disk(folder).freeze()


def _changing(folder: str) -> AbstractContextManager[None]:
    return file_locks.locked(Records(folder).folder / "stall.lock")


def _open_lift_file(folder: str) -> IO[str]:
    directory = Records(folder).folder
    directory.mkdir(mode=0o700, exist_ok=True)
    return (directory / "lift.lock").open("a")


def _is_lifted(folder: str) -> bool:
    with _open_lift_file(folder) as lift:
        return not file_locks.try_lock(lift.fileno())


def _has_active_stall(folder: str) -> bool:
    """Return True if a stall has begun, and has neither expired nor started to heal."""
    records = Records(folder)
    return any(
        records.last_seen(stall) is not None and not stall.has_expired
        for stall in _recorded_stalls(folder)
    )


def _recorded_stalls(folder: str) -> list[Record]:
    try:
        return [record for record in Records(folder).all() if Trait.STALLS_DISK in record.traits]
    except CorruptRecordError:  # a damaged record must not keep a timer from healing its fault
        return []
