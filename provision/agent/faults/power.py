"""Simulate a power cut on this host, and restore power afterwards.

A power cut has two steps, so that every affected host is frozen before any process is killed.
First, `PowerCut` freezes all processes. Then `FinishPowerCut` kills them and replaces the disk
image (provision/agent/dedicated_disk.py) with a copy. The copy contains only the data that reached
the device, so unsynced writes are lost. supervisord keeps running so that it can restart the
programs.
"""

import json
import os
import signal
import time
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import TypedDict

from cgroups import processes
from cgroups.processes import Process
from faultline_common.files.atomic_file import opened
from provision.agent import history
from provision.agent.dedicated_disk import Disk, run
from provision.agent.fault_records import Record
from provision.agent.faults.fault import Fault
from provision.agent.programs import lifecycle, process_tree, supervisord
from provision.agent.programs.process_tree import ProcessTree
from provision.agent.protocol import EXTRA_WORKERS, Request

DUE, DONE = "run/power-cut.due", "run/power-cut.done"
#: The PIDs of the frozen programs. If the second step is late, supervisord has already killed some.
FROZEN = "run/power-cut.frozen"
#: The maximum number of seconds to wait for the scheduled time, in case this host's clock is wrong.
LONGEST_WAIT = 2.0
#: How long to wait for writes to the disk to stop before giving up.
QUIET_SECONDS = 60.0
#: Column indexes in a block device's `stat` file.
WRITES, IN_FLIGHT, DISCARDS = 4, 8, 11


class PowerCut(Fault):
    """Freeze all programs at `moment`, a Unix timestamp."""

    moment: float = 0

    def prepare(self, folder: str) -> None:
        with (disk := Disk(folder)).lock():
            disk.check()

    def inject(self, folder: str, record: Record) -> None:
        freeze(folder, self.moment, record.id)

    def heal(self, folder: str, record: Record) -> None:
        power_on(folder, ending=[record.id])

    def clean_up_after_reboot(self, folder: str, record: Record) -> None:
        # An unfinished cut would otherwise be completed later, and kill the new processes.
        Path(folder, DUE).unlink(missing_ok=True)
        Disk(folder).copy.unlink(missing_ok=True)

    def check(self, folder: str, record: Record) -> str:
        for program in supervisord.programs(folder):
            # After the deadline, healing another fault may start the programs.
            if program["statename"] in ("STARTING", "RUNNING") and record.seconds_left:
                return f"something else started {program['name']}"
        return ""


class Losses(TypedDict):
    """The outcome of a power cut: each killed program's PID, and the bytes lost from each file."""

    killed: dict[str, int]
    shortened: dict[str, int]


class FinishPowerCut(Request[Losses]):
    def run(self, folder: str) -> Losses:
        with Disk(folder).lock():
            _cut_if_due(folder)
            if not Path(folder, DONE).exists():
                raise OSError(
                    "Could not simulate the power cut. The data is intact, so you can try again."
                )
            killed, shortened = json.loads(Path(folder, DONE).read_text())
        return Losses(killed=killed, shortened=shortened)

    def timeout(self) -> float:
        return 600  # it copies all of the disk's data


def freeze(data: str, moment: float, fault_id: str = "") -> None:
    with Disk(data).lock():
        programs, host = supervisord.programs(data), _processes(data)
        Path(data, DONE).unlink(missing_ok=True)
        Path(data, DUE).write_text(fault_id)
        members = host.members()
        time.sleep(min(max(0.0, moment - time.time()), LONGEST_WAIT))
        for member in members:
            member.send(signal.SIGSTOP)
        host.pause()
        Path(data, FROZEN).write_text(json.dumps(_pids(data)))
        for program in programs:
            lifecycle.request_stop(data, program["name"])  # its SIGTERM stays pending


def power_on(data: str, ending: Collection[str]) -> None:
    """Finish any interrupted power cut, then start the programs that should be running."""
    with (disk := Disk(data)).lock():
        _cut_if_due(data)
        if disk.image.exists():
            disk.mount()
        always = (p for p in supervisord.programs(data) if p["group"] != EXTRA_WORKERS)
        lifecycle.start(data, [program["name"] for program in always], ending)


def _cut_if_due(data: str) -> None:
    if not Path(data, DUE).exists():
        return
    disk = Disk(data)
    try:
        killed = _kill(data)
        disk.mount()
        shortened = _drop_cache(disk, data)
        Path(data, DONE).write_text(json.dumps([killed, shortened]))
        history.add_losses(data, Path(data, DUE).read_text(), shortened)
    finally:
        Path(data, DUE).unlink()  # a failed power cut must not keep the host down
        Path(data, FROZEN).unlink(missing_ok=True)
        disk.copy.unlink(missing_ok=True)
        disk.mount()


def _processes(data: str) -> ProcessTree:
    """Return supervisord's descendants.

    The caller must first check that supervisord is alive, because its PID could have been reused.
    """
    pid = int(Path(data, "run/supervisord.pid").read_text())
    return ProcessTree(processes.look(pid), with_top=False)


def _pids(data: str) -> dict[str, int]:
    """Return the PID of each program's main process, or 0 if the program is not running."""
    programs = supervisord.programs(data)
    return {one["name"]: process_tree.main_process(one["pid"]).pid for one in programs}


def _kill(data: str) -> dict[str, int]:
    pids = _pids(data)
    members = _processes(data).members()
    reapers = [member for member in members if process_tree.is_reaper(member.pid)]
    for member in reversed(members):
        member.send(process_tree.KILL_PROGRAM if member in reapers else signal.SIGKILL)
    for reaper in reapers:
        reaper.send(signal.SIGCONT)
    for name in pids:
        lifecycle.request_stop(data, name)
        lifecycle.await_stop(data, name, kill=True)
    with suppress(FileNotFoundError, ValueError):  # the first step was interrupted
        frozen = json.loads(Path(data, FROZEN).read_text())
        pids = {name: frozen.get(name) or pid for name, pid in pids.items()}
    return {name: pid for name, pid in pids.items() if pid}


def _drop_cache(disk: Disk, data: str) -> dict[str, int]:
    device = disk.device()
    assert device  # noqa: S101 - it was just mounted
    # While this descriptor is open, unmounting only detaches the file system and does not flush it.
    with opened(disk.point) as old:
        disk.unmount()
        for other in _unsupervised_writers(data, os.stat("redis", dir_fd=old)):
            ProcessTree(other, with_top=True).kill()
        deadline, copied = time.monotonic() + QUIET_SECONDS, None
        while (counts := _counts(device)) != copied or counts[1]:
            if time.monotonic() > deadline:
                raise OSError(f"A process from outside this host keeps writing to {disk.point}.")
            copied = counts if not counts[1] else None
            try:
                run("cp", "--sparse=always", disk.image, disk.copy)
            except OSError as error:
                raise OSError(
                    "Could not copy the disk image to simulate the power cut. The data is intact."
                    f" Make sure that there is enough free space. The error was: {error}"
                ) from None
        disk.take_copy()
        disk.mount()
        with opened(disk.point) as new:
            had, has = _sizes(old), _sizes(new)
    return {path: less for path, size in had.items() if (less := size - has.get(path, 0)) > 0}


def _counts(device: Path) -> list[int]:
    columns = (device / "stat").read_text().split()
    return [int(columns[number]) for number in (WRITES, IN_FLIGHT, DISCARDS)]


def _unsupervised_writers(data: str, redis: os.stat_result) -> list[Process]:
    """Find word count processes that can write to the disk but are not managed by supervisord.

    These include commands running on this host, a checkpoint process left behind by a killed Redis,
    and workers on other local hosts that have a file open on the disk. `redis` is the stat result
    for the Redis directory.
    """
    own = Path(data, "etc/wc.json")
    found = []
    for process in processes.all_processes():
        with suppress(OSError):
            paths = map(Path, processes.command_line(process.pid))
            configs = [path for path in paths if path.match(f"{own.parents[2]}/*/etc/wc.json")]
            folder = Path(f"/proc/{process.pid}")
            is_redis = 0 != folder.stat().st_uid == redis.st_uid
            if own in configs or ((configs or is_redis) and redis.st_dev in _devices(folder)):
                found.append(process)
    return found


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
