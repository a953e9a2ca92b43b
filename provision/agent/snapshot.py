"""Report this host's processes, faults, links and logs, for `fab status` and the dashboard."""

import os
import re
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import TypedDict

from faultline_common.protocol.messages import Message
from provision.agent import data_files, history
from provision.agent.faults.engine import ActiveFault, CheckFaults, ListFaults
from provision.agent.probe import Probe
from provision.agent.programs import crash_loops, process_tree, supervisord, supervisord_log
from provision.agent.programs.capture import unstamped
from provision.agent.programs.ready import AwaitReady
from provision.agent.protocol import EXTRA_WORKERS, Request
from provision.agent.traits import Trait

#: How far back to report faults.
PAST_SECONDS = 300
#: How many new log lines a snapshot includes.
LOG_LINES = 20
#: How much to read from the end of a log.
TAIL_BYTES = 1 << 16
#: What Redis logs during every successful checkpoint. These lines would drown out the others.
ROUTINE = re.compile(
    r" \* (Background saving (started|terminated with success)|DB saved on disk|Fork CoW for RDB)"
)


class ProcessFacts(TypedDict):
    """A process that supervisord manages."""

    #: The name of the program, such as `worker-0`.
    name: str
    #: Its state in supervisord, such as `RUNNING` or `STOPPED`.
    state: str
    #: True if the process is paused, which supervisord still calls `RUNNING`.
    paused: bool
    #: The process ID, or None if there is no process. A `STARTING` program already has one.
    pid: int | None
    #: How long it has been running, such as `0:00:12`, or an empty string.
    uptime: str
    #: How many times it has been restarted.
    restarts: int
    #: What supervisord says about a process that is not running, or an empty string.
    detail: str
    #: The CPU usage in percent of one core, or None if it was not measured.
    cpu: float | None
    #: The CPU time so far, or None if it was not measured.
    cpu_seconds: float | None
    #: The resident memory in bytes, or None if it was not measured.
    memory: int | None


class HostSnapshot(Message):
    """What the agent sees on its host."""

    #: The Unix time at which the processes were listed.
    at: float = 0.0
    #: Empty if supervisord is not responding.
    processes: list[ProcessFacts] = []
    #: The reason for each program that is not ready.
    not_ready: dict[str, str] = {}
    #: Damage to the files of Redis and Sentinel.
    damage: list[data_files.DamageReport] = []
    faults: list[ActiveFault] = []
    past_faults: list[history.FaultEntry] = []
    #: The result of the probe.
    probed: dict[str, str] = {}
    #: The new lines in all logs, and the size of each log after them.
    log: list[str] = []
    log_sizes: dict[str, int] | None = None


class TakeSnapshot(Request[HostSnapshot]):
    """Take a snapshot of this host. The fields select its optional parts."""

    probe: Probe | None = None
    #: The readiness checks to run. If this is set, also wait to see whether a program that kept
    #: exiting has recovered, because no later snapshot will correct this one.
    ready: AwaitReady | None = None
    #: True if the host runs the word count's Redis.
    has_redis: bool = False
    #: The `log_sizes` of the previous snapshot, to get the lines that have been logged since.
    log_sizes: dict[str, int] | None = None

    def run(self, folder: str) -> HostSnapshot:
        snapshot = HostSnapshot()
        # A fault's timer may not have noticed yet that the fault vanished, and a reboot kills it.
        with suppress(OSError):  # the status is needed most when something is broken
            CheckFaults().run(folder)
        if self.probe:
            snapshot.probed = self.probe.run(folder)
        if self.has_redis:
            snapshot.damage = data_files.find_damage(folder)
        snapshot.faults = ListFaults().run(folder)
        snapshot.past_faults = history.since(history.read(folder), time.time() - PAST_SECONDS)
        snapshot.log, snapshot.log_sizes = _new_log_lines(Path(folder, "log"), self.log_sizes)

        with suppress(OSError):  # supervisord is not responding
            self._add_programs(folder, snapshot)
        snapshot.at = time.time()
        return snapshot

    def _add_programs(self, folder: str, snapshot: HostSnapshot) -> None:
        if self.ready:
            crash_loops.settle(folder)

        # Check before listing, so that a program that has just become ready is listed as running.
        not_ready = self.ready.run(folder) if self.ready and self.ready.checks else {}
        programs = supervisord.programs(folder)
        snapshot.not_ready = {name: problem.reason for name, problem in not_ready.items()}

        loops = crash_loops.find(folder, programs)
        for program in programs:
            if loop := loops.get(program["name"]):
                program["statename"] = "BACKOFF"
                program["description"] = f"keeps exiting ({loop.status})"
                reason = f"{program['description']}. Run `fab logs` to see why."
                snapshot.not_ready.setdefault(program["name"], reason)

        snapshot.processes = list_processes(programs, _supervisord_log(folder))
        for process in snapshot.processes:
            _measure(process, snapshot.faults)

    def timeout(self) -> float:
        return 120


def list_processes(programs: Sequence[supervisord.ProgramInfo], log: str) -> list[ProcessFacts]:
    """Describe supervisord's programs, using its log to count their restarts.

    Workers that exist only for scaling up are omitted while they are stopped.
    """
    extra_workers = {program["name"] for program in programs if program["group"] == EXTRA_WORKERS}
    starts = supervisord_log.count_starts(log.splitlines(), extra_workers)

    processes = []
    for program in sorted(programs, key=lambda program: program["name"]):
        name = program["name"]
        state = program["statename"]
        if name in extra_workers and state == "STOPPED":
            continue

        # While a program is running, its description looks like "pid 7007, uptime 0:00:12".
        description = program["description"]
        process = ProcessFacts(
            name=name,
            state=state,
            paused=False,
            pid=program["pid"] or None,
            uptime=description.partition("uptime ")[2] if state == "RUNNING" else "",
            restarts=max(0, starts[name] - 1),
            detail="" if state == "RUNNING" else description,
            cpu=None,
            cpu_seconds=None,
            memory=None,
        )
        processes.append(process)
    return processes


def _measure(process: ProcessFacts, faults: Sequence[ActiveFault]) -> None:
    """Fill in the PID, usage and state of a program's own process, rather than of its reaper."""
    import psutil  # noqa: PLC0415 - the controller imports this module too

    pid = process_tree.main_process(process["pid"] or 0).pid
    if not pid or process_tree.is_reaper(pid):
        process["pid"] = None
        return

    process["pid"] = pid
    traits = {
        trait for fault in faults if fault.target == process["name"] for trait in fault.traits
    }
    with suppress(psutil.Error):  # it has just exited
        main = psutil.Process(pid)
        with main.oneshot():
            cpu_times = main.cpu_times()
            process["cpu_seconds"] = round(cpu_times.user + cpu_times.system, 2)
            process["memory"] = main.memory_info().rss
            # Without cgroups, a CPU limit also works by stopping the process now and then.
            is_only_slowed = Trait.SLOWS in traits and Trait.FREEZES not in traits
            is_stopped = main.status() == psutil.STATUS_STOPPED and not is_only_slowed
            process["paused"] = is_stopped or Trait.FREEZES in traits


def _supervisord_log(folder: str) -> str:
    with suppress(FileNotFoundError):  # it is being rotated
        return Path(folder, "log/supervisord.log").read_text(errors="replace")
    return ""


def _new_log_lines(
    directory: Path, earlier_sizes: dict[str, int] | None
) -> tuple[list[str], dict[str, int]]:
    """Return up to LOG_LINES lines that the logs have gained, if they had ``earlier_sizes``.

    Also return their sizes now.
    """
    lines: list[str] = []
    sizes = {}
    for path in sorted(directory.glob("*.log")):
        with suppress(FileNotFoundError), path.open("rb") as log:  # it may be being rotated
            size = log.seek(0, os.SEEK_END)
            sizes[path.name] = size
            if earlier_sizes is None:
                continue

            earlier_size = min(earlier_sizes.get(path.name, 0), size)  # rotation shrinks a log
            start = log.seek(max(earlier_size, size - TAIL_BYTES))
            text = unstamped(log.read(size - start).decode(errors="replace"))
            notable = [line for line in text.splitlines() if line and not ROUTINE.search(line)]
            lines += [f"{path.stem}: {line}" for line in notable]
    return lines[-LOG_LINES:], sizes
