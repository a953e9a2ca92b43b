"""Prepare a host of any release to be migrated or destroyed."""

import signal
from contextlib import suppress
from pathlib import Path

from cgroups import processes
from cgroups.detect import hierarchy
from faultline_migrations import FORMAT, running_host
from provision.agent.data_files import ReadFormat
from provision.agent.faults.engine import EndFaults
from provision.agent.protocol import Request

#: The time limit for saving or converting a host's data, which can be gigabytes in size.
DATA_SECONDS = 3600


class HealEverything(Request[None]):
    """Heal all faults and stop their timers. See `EndFaults` for the fields."""

    force: bool = False
    command_seconds: float = 0

    def run(self, folder: str) -> None:
        # Faults can change state outside the data directory, and only their records can undo that.
        records = sorted(str(path) for path in Path(folder).glob("run/faults/*.json"))
        if not records:
            return

        if ReadFormat().run(folder) != FORMAT:
            running_host.heal(Path(folder))
        try:
            EndFaults(wait=False, force=self.force, command_seconds=self.command_seconds).run(
                folder
            )
        except Exception as error:
            raise OSError(
                f"{error}\nIf this persists, undo the faults manually and delete their records:"
                f" {' '.join(records)}"
            ) from error

    def timeout(self) -> float:
        return DATA_SECONDS


class SaveOldRedis(Request[None]):
    """Make sure that the Redis of an earlier release keeps its data when it is stopped."""

    def run(self, folder: str) -> None:
        running_host.save(Path(folder))


class EndAgents(Request[None]):
    """Kill the agents that other processes keep on the host, and keep new ones from starting.

    They would otherwise hold on to the host's network namespace, its disk and its users. Faults'
    timers look like agents, so the faults must be healed first.

    `marker` is the file that identifies the host's directory as ours.
    """

    marker: str

    def run(self, folder: str) -> None:
        link = Path(folder, "env")
        # An old host may have no marker, and is then recognized by this link.
        if link.is_symlink() and Path(folder, self.marker).exists():
            link.unlink()

        agent = [f"{link}/bin/python", "-I", "-m", "provision.agent", folder]
        for process in processes.all_processes():
            with suppress(OSError):  # it has exited
                if processes.command_line(process.pid)[: len(agent)] == agent:
                    process.send(signal.SIGKILL)


class RemoveCgroups(Request[int]):
    """Remove a cgroup and those nested in it, and return their number."""

    group: str

    def run(self, folder: str) -> int:
        return len(hierarchy().remove(self.group))
