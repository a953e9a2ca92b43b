"""Commands that break something, and those that end it."""

from typing import TYPE_CHECKING, Annotated, Unpack

from faultline.faults.options import FaultCall
from faultline.tasks.command import Commands, command, own_process
from faultline.tasks.fault_options import (
    Affected,
    AffectedProcess,
    Cpu,
    For,
    LastingProcess,
    LastingTargets,
    LastingWorkers,
    OnlyHosts,
    Process,
    Shape,
    Targets,
    To,
    Unmeasured,
    WholeHosts,
    Workers,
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
        **options: Unpack[Process],
    ) -> "Result[Killed | KeptDown]":
        """Kill any process by SIGKILL; supervisord starts it again.

        With --for it stays down until the deadline, or until start.

        Example: fab kill --process node --host h2 --for 5
        """
        from faultline.faults.kinds.kill import KILL, kill, kill_until_deadline

        request = FaultCall(self._open(), self._listener, for_=for_, **options)
        return kill(request, KILL) if for_ is None else kill_until_deadline(request)

    @lasting
    @own_process
    @command
    def pause(self, **options: Unpack[LastingProcess]) -> "Result[Begun]":
        """Pause any process by SIGSTOP until a deadline.

        It resumes at the deadline or by resume.

        Example: fab pause --process node --host h2 --for 20
        """
        from faultline.faults.kinds.pause import PAUSE, pause

        return pause(FaultCall(self._open(), self._listener, **options), PAUSE)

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
        from faultline.faults.kinds.slow import SLOW, slow

        return slow(FaultCall(self._open(), self._listener, **options), SLOW, cpu, to, unmeasured)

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
        from faultline.faults.kinds.stop import STOP, stop

        return stop(FaultCall(self._open(), self._listener, **options), STOP)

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

    @lasting
    @own_process
    @command
    def slow_worker(
        self,
        *,
        cpu: Cpu = None,
        to: To = None,
        unmeasured: Unmeasured = False,
        **options: Unpack[LastingWorkers],
    ) -> "Result[Begun]":
        """Limit a worker's CPU time, and measure the effect.

        The limit outlives the worker's restarts. It ends at its deadline or by restore-worker.

        Example: fab slow-worker --cpu 50 --host h1 --worker 0 --for 120
        """
        from faultline.faults.kinds.slow import SLOW_WORKER, slow

        return slow(
            FaultCall(self._open(), self._listener, **options), SLOW_WORKER, cpu, to, unmeasured
        )

    @own_process
    @command
    def restore_worker(self, **options: Unpack[Affected]) -> "Result[Ended]":
        """Remove the CPU limits that slow-worker set.

        Example: fab restore-worker --host h1 --worker 0
        """
        from faultline.faults.injection import end
        from faultline.faults.kinds.slow import SLOW_WORKER

        return end(FaultCall(self._open(), self._listener, **options), SLOW_WORKER)

    @own_process
    @command
    def kill_worker(self, **options: Unpack[Workers]) -> "Result[Killed]":
        """Kill a worker by SIGKILL; supervisord starts it again.

        Another worker takes over its splits once their lease has expired.

        Example: fab kill-worker --random --seed 7
        """
        from faultline.faults.kinds.kill import KILL_WORKER, kill

        return kill(FaultCall(self._open(), self._listener, **options), KILL_WORKER)

    @lasting
    @own_process
    @command
    def pause_worker(self, **options: Unpack[LastingWorkers]) -> "Result[Begun]":
        """Pause a worker by SIGSTOP until a deadline.

        It resumes at the deadline or by resume-worker.

        Example: fab pause-worker --host h1 --worker 0 --for 20
        """
        from faultline.faults.kinds.pause import PAUSE_WORKER, pause

        return pause(FaultCall(self._open(), self._listener, **options), PAUSE_WORKER)

    @own_process
    @command
    def resume_worker(self, **options: Unpack[Affected]) -> "Result[Ended]":
        """Resume paused workers.

        Example: fab resume-worker --host h1 --worker 0
        """
        from faultline.faults.injection import end
        from faultline.faults.kinds.pause import PAUSE_WORKER

        return end(FaultCall(self._open(), self._listener, **options), PAUSE_WORKER)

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

    @lasting
    @own_process
    @command
    def kill_redis(
        self,
        *,
        primary: Annotated[
            bool, "the current primary (only with replication = wait or raft)"
        ] = False,
        every: Annotated[
            Duration, "repeat at this interval until --for ends: 2 or 2s, 500ms, 1m"
        ] = None,
        off: Annotated[bool, "stop the kills started by --every"] = False,
        **options: Unpack[LastingTargets],
    ) -> "Result[Killed | Begun | Ended]":
        """Kill a host's Redis by SIGKILL; it returns with its last save.

        Example: fab kill-redis --host h2 --every 2 --for 60
        """
        from faultline.faults.kinds.kill import kill_redis

        request = FaultCall(self._open(), self._listener, **options)
        return kill_redis(request, primary=primary, every=every, off=off)

    @lasting
    @own_process
    @command
    def stop_redis(self, **options: Unpack[LastingTargets]) -> "Result[Begun]":
        """Shut down a host's Redis until a deadline.

        It starts again at the deadline or by start-redis.

        Example: fab stop-redis --host h2 --for 30
        """
        from faultline.faults.kinds.stop import STOP_REDIS, stop

        return stop(FaultCall(self._open(), self._listener, **options), STOP_REDIS)

    @own_process
    @command
    def start_redis(self, *, host: OnlyHosts = None) -> "Result[Ended]":
        """Start the Redis servers that stop-redis stopped.

        Example: fab start-redis --host h2
        """
        from faultline.faults.injection import end
        from faultline.faults.kinds.stop import STOP_REDIS

        return end(FaultCall(self._open(), self._listener, host), STOP_REDIS)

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

    @own_process
    @command
    def kill_driver(self, **options: Unpack[Targets]) -> "Result[Killed]":
        """Kill a host's driver by SIGKILL; supervisord starts it again.

        The new driver continues from the manifest on disk.

        Example: fab kill-driver --random --seed 7
        """
        from faultline.faults.kinds.kill import KILL_DRIVER, kill

        return kill(FaultCall(self._open(), self._listener, **options), KILL_DRIVER)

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
