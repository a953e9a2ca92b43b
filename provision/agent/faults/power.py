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
from typing import NamedTuple

import psutil

from cgroups import processes
from cgroups.processes import Process
from faultline_common.files.atomic_file import opened
from faultline_common.protocol.messages import Message, dumps, loads
from faultline_common.waiting import attempts
from provision.agent import history, stalled_disk
from provision.agent.dedicated_disk import Disk, locked_disk, run
from provision.agent.fault_records import Record
from provision.agent.faults.fault import Fault
from provision.agent.programs import fault_processes, lifecycle, process_tree, supervisord
from provision.agent.programs.process_tree import ProcessTree
from provision.agent.protocol import EXTRA_WORKERS, Request

#: The file that exists between the two steps. It contains the fault's ID.
DUE_FILE = "run/power-cut.due"
#: The outcome of the second step, which may have been run by the timer rather than on request.
OUTCOME_FILE = "run/power-cut.done"
#: The PIDs of the frozen programs. If the second step is late, supervisord has already killed some.
FROZEN_PIDS_FILE = "run/power-cut.frozen"
#: The maximum number of seconds to wait for the scheduled time, in case this host's clock is wrong.
LONGEST_WAIT = 2.0
#: How long to wait for writes to the disk to stop before giving up.
QUIET_SECONDS = 60.0
#: Column indexes in a block device's `stat` file.
WRITES = 4
IN_FLIGHT = 8
DISCARDS = 11


class PowerCut(Fault):
    """Freeze all programs at `moment`, a Unix timestamp."""

    moment: float = 0

    def prepare(self, folder: str) -> None:
        with locked_disk(folder) as disk:
            disk.check()

    def inject(self, folder: str, record: Record) -> None:
        freeze(folder, self.moment, record.id)

    def heal(self, folder: str, record: Record) -> None:
        power_on(folder, ending=[record.id])

    def clean_up_after_reboot(self, folder: str, record: Record) -> None:
        # An unfinished cut would otherwise be completed later, and kill the new processes.
        Path(folder, DUE_FILE).unlink(missing_ok=True)
        Disk(folder).copy.unlink(missing_ok=True)

    def check(self, folder: str, record: Record) -> str:
        for program in supervisord.programs(folder):
            # After the deadline, healing another fault may start the programs.
            if program["statename"] in supervisord.UP_STATES and not record.has_expired:
                return f"something else started {program['name']}"
        return ""


class Losses(Message):
    """The outcome of a power cut: each killed program's PID, and the bytes lost from each file."""

    killed: dict[str, int]
    shortened: dict[str, int]


class FinishPowerCut(Request[Losses]):
    def run(self, folder: str) -> Losses:
        with stalled_disk.lifted(folder), locked_disk(folder):
            _cut_if_due(folder)
            if not Path(folder, OUTCOME_FILE).exists():
                raise OSError(
                    "Could not simulate the power cut. The data is intact, so you can try again."
                )
            losses: Losses = loads(Path(folder, OUTCOME_FILE).read_bytes(), Losses)
        return losses

    def timeout(self) -> float:
        return 600  # it copies all of the disk's data


class DiskActivity(NamedTuple):
    """A block device's finished writes and discards, and its number of unfinished requests."""

    writes: int
    discards: int
    in_flight: int


def freeze(folder: str, moment: float, fault_id: str = "") -> None:
    """Begin a power cut by pausing all of the host's programs at the Unix time `moment`.

    DUE_FILE records that the power cut still has to be finished.
    """
    with locked_disk(folder):
        programs = supervisord.programs(folder)
        tree = _supervised_processes(folder)

        Path(folder, OUTCOME_FILE).unlink(missing_ok=True)  # from an earlier cut
        Path(folder, DUE_FILE).write_text(fault_id)
        _pause_at(moment, tree)

        Path(folder, FROZEN_PIDS_FILE).write_text(json.dumps(_main_pids(folder)))
        for program in programs:  # they are paused, so they cannot act on supervisord's SIGTERM
            lifecycle.request_stop(folder, program["name"])


def _pause_at(moment: float, tree: ProcessTree) -> None:
    # List the processes beforehand, so that they can all be stopped at the same moment.
    members = tree.members()
    seconds_until_moment = max(0.0, moment - time.time())
    time.sleep(min(seconds_until_moment, LONGEST_WAIT))

    for member in members:
        member.send(signal.SIGSTOP)
    tree.pause()  # this also catches any that were forked since


def power_on(folder: str, ending: Collection[str]) -> None:
    """Finish any interrupted power cut, then start the programs that should be running.

    `ending` lists the IDs of the faults that are being healed.
    """
    with locked_disk(folder) as disk:
        _cut_if_due(folder)
        if disk.image.exists():
            disk.mount()

        programs = supervisord.programs(folder)
        names = [program["name"] for program in programs if program["group"] != EXTRA_WORKERS]
        lifecycle.start(folder, names, ending)


def _cut_if_due(folder: str) -> None:
    """If the host is frozen for a power cut, kill its programs and lose their unsynced writes."""
    due_file = Path(folder, DUE_FILE)
    if not due_file.exists():
        return

    disk = Disk(folder)
    try:
        killed = _kill_programs(folder)
        fault_processes.kill(folder)  # a custom fault's command would write to the old disk
        disk.mount()  # an interrupted attempt may have left it unmounted
        shortened = _lose_unsynced_writes(disk, folder)

        Path(folder, OUTCOME_FILE).write_bytes(dumps(Losses(killed=killed, shortened=shortened)))
        fault_id = due_file.read_text()
        history.add_losses(folder, fault_id, shortened)
    finally:
        # Even a failed power cut must leave the host ready to start.
        due_file.unlink()
        Path(folder, FROZEN_PIDS_FILE).unlink(missing_ok=True)
        disk.copy.unlink(missing_ok=True)
        disk.mount()


def _supervised_processes(folder: str) -> ProcessTree:
    """Return supervisord's descendants.

    The caller must first check that supervisord is alive, because its PID could have been reused.
    """
    pid = supervisord.recorded_pid(folder)
    return ProcessTree(processes.look(pid), with_top=False)


def _main_pids(folder: str) -> dict[str, int]:
    """Return the PID of each program's main process, or 0 if the program is not running."""
    return {
        program["name"]: process_tree.main_process(program["pid"]).pid
        for program in supervisord.programs(folder)
    }


def _kill_programs(folder: str) -> dict[str, int]:
    """Kill all programs and keep them down. Return the PIDs of those that were running."""
    current_pids = _main_pids(folder)
    _kill_processes(_supervised_processes(folder).members())
    for name in current_pids:
        lifecycle.request_stop(folder, name)
        lifecycle.await_stop(folder, name, kill=True)

    # supervisord may have killed some programs since the host was frozen. Those programs were
    # running when the power cut began, so report the PIDs that they had then.
    frozen_pids = _frozen_pids(folder)
    killed = {}
    for name, current_pid in current_pids.items():
        if frozen_pids.get(name):
            killed[name] = frozen_pids[name]
        elif current_pid:
            killed[name] = current_pid
    return killed


def _kill_processes(members: list[Process]) -> None:
    """Kill paused processes, children first. Reapers are asked to clean up and exit instead."""
    reapers = [member for member in members if process_tree.is_reaper(member.pid)]
    for member in reversed(members):
        member.send(process_tree.KILL_PROGRAM if member in reapers else signal.SIGKILL)
    for reaper in reapers:
        reaper.send(signal.SIGCONT)


def _frozen_pids(folder: str) -> dict[str, int]:
    try:
        pids: dict[str, int] = json.loads(Path(folder, FROZEN_PIDS_FILE).read_text())
    except (FileNotFoundError, ValueError):  # the first step was interrupted
        return {}
    return pids


def _lose_unsynced_writes(disk: Disk, folder: str) -> dict[str, int]:
    """Discard the disk's unsynced writes, and return how many bytes each truncated file lost.

    Unsynced writes are still in the page cache, and have not reached the disk image. We discard
    them by mounting a copy of the image in place of the original.
    """
    device = disk.device()
    assert device  # noqa: S101 - it was just mounted

    # Keep the old file system open, so that unmounting does not flush the unsynced writes.
    with opened(disk.point) as old_root:
        disk.unmount()
        _kill_unsupervised_writers(folder, old_root)

        _copy_while_quiet(disk, device)
        disk.replace_image_with_copy()
        disk.mount()

        with opened(disk.point) as new_root:
            return _lost_bytes(_file_sizes(old_root), _file_sizes(new_root))


def _copy_while_quiet(disk: Disk, device: Path) -> None:
    """Copy the disk image, starting again until nothing was written to it during the copy."""
    for _ in attempts(QUIET_SECONDS, every=0):
        activity_before = _activity(device)
        try:
            run("cp", "--sparse=always", disk.image, disk.copy)
        except OSError as error:
            raise OSError(
                "Could not copy the disk image to simulate the power cut. The data is intact."
                f" Make sure that there is enough free space. The error was: {error}"
            ) from None

        if not activity_before.in_flight and _activity(device) == activity_before:
            return
    raise OSError(f"A process from outside this host keeps writing to {disk.point}.")


def _activity(device: Path) -> DiskActivity:
    columns = (device / "stat").read_text().split()
    return DiskActivity(
        writes=int(columns[WRITES]),
        discards=int(columns[DISCARDS]),
        in_flight=int(columns[IN_FLIGHT]),
    )


def _kill_unsupervised_writers(folder: str, root: int) -> None:
    """Kill the word count processes that can write to the disk, but that supervisord does not run.

    `root` is a descriptor of the disk's root directory.
    """
    redis_directory = os.stat("redis", dir_fd=root)
    writers = []
    for process in processes.all_processes():
        with suppress(OSError, psutil.Error):  # it has exited, or we may not inspect it
            if _is_writer(process, folder, redis_directory.st_uid, redis_directory.st_dev):
                writers.append(process)

    for writer in writers:
        ProcessTree(writer, with_top=True).kill()


def _is_writer(process: Process, folder: str, redis_uid: int, disk_device: int) -> bool:
    """Return True if a process is part of the word count, and can write to this host's disk."""
    arguments = [Path(word) for word in processes.command_line(process.pid) if "wc.json" in word]

    if arguments and Path(folder, "etc/wc.json") in arguments:
        return True

    # Any other word count process only matters if it has the disk open.
    if _names_any_hosts_config(arguments, folder) or _may_be_redis_checkpoint(process, redis_uid):
        return disk_device in _devices_in_use(process)
    return False


def _names_any_hosts_config(arguments: list[Path], folder: str) -> bool:
    """Return True if a command line names the word count's config file of a host in the cluster."""
    cluster_folder = Path(folder).parent
    return any(argument.match(f"{cluster_folder}/*/etc/wc.json") for argument in arguments)


def _may_be_redis_checkpoint(process: Process, redis_uid: int) -> bool:
    """Return True if a process may be a checkpoint that outlived its Redis.

    We recognize a checkpoint process by its user, so this does not work if Redis runs as root.
    """
    return redis_uid != 0 and psutil.Process(process.pid).uids().effective == redis_uid


def _devices_in_use(process: Process) -> Iterator[int]:
    """Yield the device numbers of a process's working directory and open files."""
    proc = Path(f"/proc/{process.pid}")
    for file in (proc / "cwd", *(proc / "fd").iterdir()):
        with suppress(OSError):  # it was closed
            yield file.stat().st_dev


def _file_sizes(root: int) -> dict[str, int]:
    """Return the size of every file below an open directory, by relative path."""
    sizes = {}
    for directory, _, names, descriptor in os.fwalk(dir_fd=root):
        for name in names:
            path = f"{directory}/{name}".removeprefix("./")
            with suppress(OSError):
                sizes[path] = os.lstat(name, dir_fd=descriptor).st_size
    return sizes


def _lost_bytes(old_sizes: dict[str, int], new_sizes: dict[str, int]) -> dict[str, int]:
    losses = {path: size - new_sizes.get(path, 0) for path, size in old_sizes.items()}
    return {path: loss for path, loss in losses.items() if loss > 0}
