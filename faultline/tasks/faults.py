"""Commands that break something, and those that end it."""

from typing import TYPE_CHECKING, Annotated, Unpack

from faultline.faults.options import FaultCall
from faultline.tasks.command import Commands, alias, command, own_process
from faultline.tasks.fault_options import (
    AffectedProcess,
    Cpu,
    For,
    LastingProcess,
    LastingWorkers,
    OnlyHosts,
    Process,
    Shape,
    Targets,
    To,
    Unmeasured,
    WholeHosts,
)
from faultline.tasks.lasting import lasting
from faultline.tasks.options import DryRun, Duration, Names, Number, Text
from provision.inventory import units
from provision.inventory.units import listed
from provision.reporting.result import Result

if TYPE_CHECKING:
    from faultline.faults.answers import (
        Begun,
        Ended,
        Healed,
        KeptDown,
        Killed,
        Partitioned,
        PowerCut,
        Wiped,
    )
    from faultline.faults.past_faults import Faults


class FaultCommands(Commands):
    """Faults"""

    @lasting
    @own_process
    @command
    def kill(
        self,
        *,
        for_: Annotated[
            Duration, "keep it down this long: 5 or 5s, 20m (default: it starts again at once)"
        ] = None,
        primary: Annotated[
            bool, "Redis only: kill the current primary (with replication = wait or raft)"
        ] = False,
        every: Annotated[
            Duration, "Redis only: repeat at this interval until --for ends: 2 or 2s, 500ms, 1m"
        ] = None,
        off: Annotated[bool, "Redis only: stop the kills that --every started"] = False,
        **options: Unpack[Process],
    ) -> "Result[Killed | KeptDown | Begun | Ended]":
        """Kill any process by SIGKILL; supervisord starts it again.

        With --for it stays down until the deadline, or until start.

        Example: fab kill --process node --host h2 --for 5
        """
        from faultline.faults.kinds.kill import kill

        request = FaultCall(self._open(), self._listener, for_=for_, **options)
        return kill(request, primary=primary, every=every, off=off)

    @lasting
    @own_process
    @command
    def pause(self, **options: Unpack[LastingProcess]) -> "Result[Begun]":
        """Pause any process by SIGSTOP until a deadline.

        It resumes at the deadline or by resume.

        Example: fab pause --process node --host h2 --for 20
        """
        from faultline.faults.kinds.pause import pause

        return pause(FaultCall(self._open(), self._listener, **options))

    @own_process
    @command
    def resume(self, **options: Unpack[AffectedProcess]) -> "Result[Ended]":
        """Resume paused processes.

        Example: fab resume --host h2
        """
        from faultline.faults.injection import end
        from faultline.faults.kinds.pause import PAUSE

        return end(FaultCall(self._open(), self._listener, **options), PAUSE)

    @lasting
    @own_process
    @command
    def slow(
        self,
        *,
        cpu: Cpu = None,
        to: To = None,
        unmeasured: Unmeasured = False,
        **options: Unpack[LastingProcess],
    ) -> "Result[Begun]":
        """Limit the CPU time of any process, and measure the effect.

        The limit outlives restarts. It ends at its deadline or by restore.

        Example: fab slow --process node --cpu 10 --host h2
        """
        from faultline.faults.kinds.slow import slow

        return slow(FaultCall(self._open(), self._listener, **options), cpu, to, unmeasured)

    @own_process
    @command
    def restore(self, **options: Unpack[AffectedProcess]) -> "Result[Ended]":
        """Remove CPU limits.

        Example: fab restore --process node
        """
        from faultline.faults.injection import end
        from faultline.faults.kinds.slow import SLOW

        return end(FaultCall(self._open(), self._listener, **options), SLOW)

    @lasting
    @own_process
    @command
    def stop(self, **options: Unpack[LastingProcess]) -> "Result[Begun]":
        """Stop any process until a deadline.

        It starts again at the deadline or by start.

        Example: fab stop --process node --host h2 --for 20
        """
        from faultline.faults.kinds.stop import stop

        return stop(FaultCall(self._open(), self._listener, **options))

    @own_process
    @command
    def start(self, **options: Unpack[AffectedProcess]) -> "Result[Ended]":
        """Start the processes that stop or kill --for keeps down.

        Example: fab start --host h2
        """
        from faultline.faults.injection import end
        from faultline.faults.kinds.kill import lasting_kill
        from faultline.faults.kinds.stop import STOP

        return end(FaultCall(self._open(), self._listener, **options), STOP, lasting_kill())

    slow_worker = alias(slow, "slow-worker", process="worker", example="--cpu 50 --host h2")
    restore_worker = alias(restore, "restore-worker", process="worker", example="--host h1")
    kill_worker = alias(kill, "kill-worker", process="worker", example="--random --seed 7")
    pause_worker = alias(pause, "pause-worker", process="worker", example="--worker 1 --for 20")
    resume_worker = alias(resume, "resume-worker", process="worker", example="--worker 1")
    kill_redis = alias(kill, "kill-redis", process="redis", example="--host h2 --every 2 --for 60")
    stop_redis = alias(stop, "stop-redis", process="redis", example="--host h2 --for 30")
    start_redis = alias(start, "start-redis", process="redis", example="--host h2")
    kill_driver = alias(kill, "kill-driver", process="driver", example="--random --seed 7")

    @lasting
    @own_process
    @command
    def crash_worker(
        self,
        *,
        at: Annotated[
            Text,
            "crash point: after-claim, while-counting, before-commit, between-increments,"
            " after-increments, between-commits, after-first-ack, before-ack-handled, before-exit",
        ] = None,
        once: Annotated[bool, "crash only once (default)"] = False,
        probability: Annotated[
            Number, "crash probability each time the point is reached: 0 to 1"
        ] = None,
        off: Annotated[bool, "disarm the crash point"] = False,
        **options: Unpack[LastingWorkers],
    ) -> "Result[Begun | Ended]":
        """Crash a worker at a crash point in its code.

        Example: fab crash-worker --at between-commits --host h1 --worker 0
        """
        from faultline.faults.kinds.crash import crash_worker

        request = FaultCall(self._open(), self._listener, **options)
        return crash_worker(request, at=at, once=once, probability=probability, off=off)

    @own_process
    @command
    def wipe_redis(
        self, *, yes: Annotated[bool, "do not ask"] = False, **options: Unpack[Targets]
    ) -> "Result[Wiped]":
        """Kill a host's Redis by SIGKILL, and delete its files.

        supervisord starts it again, empty.

        Example: fab wipe-redis --host h2
        """
        from faultline.faults.kinds.wipe import wipe_redis

        return wipe_redis(FaultCall(self._open(), self._listener, **options), yes=yes)

    @lasting
    @own_process
    @command
    def partition(
        self,
        *,
        unmeasured: Annotated[bool, "do not measure the effect"] = False,
        for_: For = None,
        dry_run: DryRun = False,
        **shape: Unpack[Shape],
    ) -> "Result[Partitioned]":
        """Cut or slow links between hosts, and measure the effect.

        Partitions add up. Each ends at its deadline or by heal.

        Example: fab partition --groups 'h1|h2,h3' --for 120
        """
        from faultline.faults.kinds.partition import partition
        from faultline.faults.network.options import PartitionOptions

        request = FaultCall(self._open(), self._listener, for_=for_, dry_run=dry_run)
        return partition(request, PartitionOptions(**shape), unmeasured)

    @lasting
    @own_process
    @command
    def power_cut(
        self,
        *,
        for_: Annotated[
            Duration, "keep it off this long: 5 or 5s, 20m (default: it starts again at once)"
        ] = None,
        **options: Unpack[WholeHosts],
    ) -> "Result[PowerCut]":
        """Kill all processes of a host, and drop their unsynced writes.

        Several hosts lose power at one moment. It needs root, and [cluster] disk in the inventory.

        Example: fab power-cut --host h2 --for 5
        """
        from faultline.faults.kinds.disk import power_cut

        return power_cut(FaultCall(self._open(), self._listener, for_=for_, **options))

    @own_process
    @command
    def power_on(self, *, host: OnlyHosts = None) -> "Result[Ended]":
        """Start the hosts that power-cut --for keeps off.

        Example: fab power-on --host h2
        """
        from faultline.faults.injection import end
        from faultline.faults.kinds.disk import POWER_CUT

        return end(FaultCall(self._open(), self._listener, host), POWER_CUT)

    @lasting
    @own_process
    @command
    def fill_disk(
        self,
        *,
        off: Annotated[bool, "free the disk again"] = False,
        for_: For = None,
        **options: Unpack[WholeHosts],
    ) -> "Result[Begun | Ended]":
        """Fill a host's disk until a deadline.

        It needs root, and [cluster] disk in the inventory.

        Example: fab fill-disk --host h2 --for 30
        """
        from faultline.faults.kinds.disk import fill_disk

        return fill_disk(FaultCall(self._open(), self._listener, for_=for_, **options), off=off)

    @command
    def faults(
        self,
        *,
        last: Annotated[Duration, "how long ago they may have ended: 90, 20m (default: 1h)"] = None,
    ) -> "Result[Faults]":
        """List the latest faults, and exits of your programs that no fault caused.

        Exit code 1: a host does not answer.

        Example: fab faults --last 10m
        """
        from faultline.faults.past_faults import faults

        return faults(
            self._open(), units.duration(0).optional("--last", last, 3600.0), self._listener
        )

    @own_process
    @command
    def heal(
        self,
        *,
        only: Annotated[Names, "fault IDs from fab status: partition-1a2b3c,..."] = None,
        all: Annotated[bool, "end all faults, not only partitions"] = False,
    ) -> "Result[Healed]":
        """End partitions, and prove that all hosts connect again.

        It also says how many splits of the latest job each replica misses.

        Exit code 1: some hosts still do not reach each other.

        Example: fab heal --all
        """
        from faultline.faults.heal import heal
        from faultline.replicas.after_heal import report_drift

        inventory = self._open()
        report = heal(inventory, self._listener, listed(only), every=all)
        report_drift(inventory, report)
        return report.result()
