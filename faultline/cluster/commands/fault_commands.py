"""Commands that inject and heal faults, and the options that they share."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated, TypedDict, Unpack

from faultline.cluster.commands.built_in_word_count import word_count_of
from faultline.cluster.commands.command import Commands
from faultline.cluster.commands.decorators import alias, asks_every_host, command
from faultline.cluster.commands.injected_fault import lasting_command
from faultline.cluster.commands.option_types import (
    DryRun,
    Duration,
    Hosts,
    Names,
    Nested,
    Number,
    Percent,
    Seed,
    Text,
    Value,
)
from faultline.cluster.faults.fault_call import FaultCall
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.result import Result
from provision.inventory import units
from provision.inventory.units import listed

if TYPE_CHECKING:
    from faultline.cluster.faults.fault_results import (
        CorruptResult,
        EndedFault,
        HealResult,
        InjectResult,
        KillResult,
        PartitionResult,
        PowerCut,
        StartedFault,
        TimedKillResult,
        WipeResult,
    )
    from faultline.cluster.faults.past_faults import Faults

Links = Annotated[Nested, Value("FROM:TO", several=True, separator=":")]
Ports = Annotated[float | str | Sequence[int | str] | None, Value("PORTS", several=True)]
HealAfter = Annotated[
    Duration, "Heal the fault automatically after this long, such as 90s, 20m or 1h (default: 60s)."
]


class Targets(TypedDict, total=False):
    """Options that select the hosts to inject a fault into."""

    host: Annotated[
        Hosts,
        "Target hosts, such as h1,h2 (default: the first host, or every host with --all or"
        " --random).",
    ]
    random: Annotated[bool, "Pick one matching target at random."]
    seed: Seed
    dry_run: DryRun


class HostTargets(Targets, total=False):
    all: Annotated[bool, "Target all hosts."]


class WorkerTargets(Targets, total=False):
    worker: Annotated[Number, "Worker number (default: 0, or every worker with --all or --random)."]
    all: Annotated[bool, "Target every process that matches the other options."]


class TimedWorkerTargets(WorkerTargets, total=False):
    for_: HealAfter


class ProcessTargets(WorkerTargets, total=False):
    process: Annotated[
        Text,
        "Process name as shown by `fab status`, such as redis or worker-0. Defaults to your"
        " program if you have only one.",
    ]


class TimedProcessTargets(ProcessTargets, total=False):
    for_: HealAfter


Cpu = Annotated[Percent, "CPU limit as a percentage of one core (50 is half a core)."]
RelativeCpu = Annotated[
    Percent, "CPU limit relative to what the process can currently use, such as 50%."
]
Unmeasured = Annotated[bool, "Do not measure the fault's effect. This saves a few seconds."]
OnlyHosts = Annotated[
    Hosts, "Limit the command to these hosts, such as h1,h2 (default: all affected hosts)."
]


class AffectedProcess(TypedDict, total=False):
    """Options that select the processes whose fault a command ends."""

    process: Annotated[Text, "Limit the command to this process (default: all affected processes)."]
    host: OnlyHosts
    worker: Annotated[
        Number, "Limit the command to this worker number (default: all affected workers)."
    ]
    all: Annotated[bool, "Select all matching processes (the default)."]


class PartitionShape(TypedDict, total=False):
    """Options that select which links a partition affects, and how."""

    isolate: Annotated[
        Hosts, "Isolate each of these hosts, such as h2,h3 (default: the last host)."
    ]
    groups: Annotated[
        Nested,
        Value("GROUPS", several=True, separator=","),
        "Split the hosts into groups that cannot reach each other, such as 'h1|h2,h3'.",
    ]
    between: Annotated[
        Nested,
        Value("HOST:HOST", several=True, separator=":"),
        "Cut the link between two hosts in both directions, such as h1:h2 or h1:h2,h1:h3.",
    ]
    one_way: Annotated[
        Links, "Block one direction only. For example, h1:h2 drops packets from h1 to h2."
    ]
    links: Annotated[
        Links,
        "Block worker-to-Redis links. For example, h1:h2 disconnects h1's workers from h2's Redis.",
    ]
    ring: Annotated[
        bool,
        "Partition the network into a ring, so that each host sees a different majority of the"
        " cluster. Requires at least 3 hosts.",
    ]
    random: Annotated[bool, "Block a random set of one-way links."]
    seed: Seed
    reset: Annotated[
        bool, "Refuse new connections and reset established ones instead of dropping packets."
    ]
    loss: Annotated[Percent, "Drop only this percentage of packets."]
    rate: Annotated[Text, "Limit traffic to this rate (such as 1mbit) instead of blocking it."]
    delay: Annotated[
        Duration,
        "Add this much delay (such as 50ms) in each direction instead of dropping packets.",
    ]
    jitter: Annotated[Duration, "Vary --delay randomly by this much, such as 10ms."]
    port: Annotated[
        Ports, "Only affect traffic to or from these TCP and UDP ports, such as 7000,7001."
    ]


class FaultCommands(Commands):
    """Faults"""

    @lasting_command
    def kill(
        self,
        *,
        for_: Annotated[
            Duration,
            "Keep the process down for this long, such as 5s or 20m (default: restart"
            " immediately).",
        ] = None,
        primary: Annotated[
            bool, "Kill the current Redis primary. Requires wait or raft replication."
        ] = False,
        every: Annotated[
            Duration,
            "Kill Redis repeatedly at this interval (such as 2s or 500ms) until --for expires.",
        ] = None,
        off: Annotated[bool, "Stop the repeated Redis kills started by --every."] = False,
        **options: Unpack[ProcessTargets],
    ) -> "Result[KillResult | TimedKillResult | StartedFault | EndedFault]":
        """Kill a process with SIGKILL and let supervisord restart it.

        With --for, the process stays down until the time is up or you run `fab start`.

        Example: fab kill --process node --host h2 --for 5
        """
        from faultline.cluster.faults.kinds.kill import kill

        if off and primary:
            raise UsageError("--off and --primary cannot be used together. Use --host instead.")
        if primary and not options.get("random"):
            self._warn_ignored("with --primary", seed=options.get("seed"))

        call = FaultCall(self._open(), self._listener, for_=for_, **options)
        return kill(call, primary=primary, every=every, off=off)

    @lasting_command
    def pause(self, **options: Unpack[TimedProcessTargets]) -> "Result[StartedFault]":
        """Pause a process temporarily with SIGSTOP.

        The process resumes when --for expires or you run `fab resume`.

        Example: fab pause --process node --host h2 --for 20
        """
        from faultline.cluster.faults.kinds.pause import pause

        return pause(FaultCall(self._open(), self._listener, **options))

    @command
    def resume(self, **options: Unpack[AffectedProcess]) -> "Result[EndedFault]":
        """Resume paused processes.

        Example: fab resume --host h2
        """
        from faultline.cluster.faults.end_early import end
        from faultline.cluster.faults.kinds.pause import PAUSE

        return end(FaultCall(self._open(), self._listener, **options), PAUSE)

    @lasting_command
    def slow(
        self,
        *,
        cpu: Cpu = None,
        to: RelativeCpu = None,
        unmeasured: Unmeasured = False,
        **options: Unpack[TimedProcessTargets],
    ) -> "Result[StartedFault]":
        """Limit a process's CPU usage and measure the effect.

        The limit persists if the process restarts. It is removed when --for expires or you run `fab
        restore`.

        Example: fab slow --process node --cpu 10 --host h2
        """
        from faultline.cluster.faults.kinds.slow import slow

        call = FaultCall(self._open(), self._listener, **options)
        return slow(call, cpu, to, unmeasured)

    @command
    def restore(self, **options: Unpack[AffectedProcess]) -> "Result[EndedFault]":
        """Remove CPU limits.

        Example: fab restore --process node
        """
        from faultline.cluster.faults.end_early import end
        from faultline.cluster.faults.kinds.slow import SLOW

        return end(FaultCall(self._open(), self._listener, **options), SLOW)

    @lasting_command
    def stop(self, **options: Unpack[TimedProcessTargets]) -> "Result[StartedFault]":
        """Stop a process temporarily.

        The process restarts when --for expires or you run `fab start`.

        Example: fab stop --process node --host h2 --for 20
        """
        from faultline.cluster.faults.kinds.stop import stop

        return stop(FaultCall(self._open(), self._listener, **options))

    @command
    def start(self, **options: Unpack[AffectedProcess]) -> "Result[EndedFault]":
        """Start processes that are down after `stop` or `kill --for`.

        Example: fab start --host h2
        """
        from faultline.cluster.faults.end_early import end
        from faultline.cluster.faults.kinds.kill import lasting_kill
        from faultline.cluster.faults.kinds.stop import STOP

        call = FaultCall(self._open(), self._listener, **options)
        return end(call, STOP, lasting_kill())

    slow_worker = alias(slow, "slow-worker", process="worker", example="--cpu 50 --host h2")
    restore_worker = alias(restore, "restore-worker", process="worker", example="--host h1")
    kill_worker = alias(kill, "kill-worker", process="worker", example="--random --seed 7")
    pause_worker = alias(pause, "pause-worker", process="worker", example="--worker 1 --for 20")
    resume_worker = alias(resume, "resume-worker", process="worker", example="--worker 1")
    kill_redis = alias(kill, "kill-redis", process="redis", example="--host h2 --every 2 --for 60")
    stop_redis = alias(stop, "stop-redis", process="redis", example="--host h2 --for 30")
    start_redis = alias(start, "start-redis", process="redis", example="--host h2")
    kill_driver = alias(kill, "kill-driver", process="driver", example="--random --seed 7")

    @lasting_command
    def crash_worker(
        self,
        *,
        at: Annotated[
            Text,
            "Where to crash: after-claim, while-counting, before-commit, between-increments,"
            " after-increments, between-commits, after-first-ack, before-ack-handled or"
            " before-exit.",
        ] = None,
        once: Annotated[bool, "Crash only once (the default)."] = False,
        probability: Annotated[
            Number, "Probability (0 to 1) of crashing each time the worker reaches the crash point."
        ] = None,
        off: Annotated[bool, "Disarm the crash point."] = False,
        **options: Unpack[TimedWorkerTargets],
    ) -> "Result[StartedFault | EndedFault]":
        """Crash a worker at a specific point in its code.

        Example: fab crash-worker --at between-commits --host h1 --worker 0
        """
        from faultline.cluster.faults.kinds.crash import crash_worker

        if off:
            self._warn_ignored("with --off", for_=options.get("for_"))

        call = FaultCall(self._open_counting(), self._listener, **options)
        return crash_worker(call, at=at, once=once, probability=probability, off=off)

    @command
    def wipe_redis(
        self,
        *,
        yes: Annotated[bool, "Do not ask for confirmation."] = False,
        force: Annotated[bool, "Go ahead even if this deletes the last copy of a result."] = False,
        **options: Unpack[Targets],
    ) -> "Result[WipeResult]":
        """Kill a host's Redis with SIGKILL and delete its data and saved results.

        supervisord then restarts Redis with an empty database. The command refuses to delete the
        last copy of a finished job, unless you list every host in --host or add --force.

        Example: fab wipe-redis --host h2
        """
        from faultline.cluster.faults.kinds.wipe import wipe_redis

        call = FaultCall(self._open_counting(), self._listener, **options)
        return wipe_redis(call, yes=yes, force=force)

    @command
    def corrupt(
        self,
        *,
        process: Annotated[
            Text,
            "The program whose file to damage. For the word count, use redis, sentinel or driver"
            " (job files, archives and saved results). Defaults to your program if you have only"
            " one.",
        ] = None,
        files: Annotated[
            Text,
            Value("PATTERN"),
            "Choose among the files that match this pattern, such as '*.log' (default: all).",
        ] = None,
        truncate: Annotated[bool, "Cut off the end of the file instead of flipping a bit."] = False,
        force: Annotated[bool, "Go ahead even if this risks the last copy of a result."] = False,
        **options: Unpack[HostTargets],
    ) -> "Result[CorruptResult]":
        """Stop a program, flip a bit in one of its data files, and start it again.

        The same --seed makes the same change to the same files. Healing does not undo it. If the
        program then refuses to start, the command says so, and still succeeds.

        Example: fab corrupt --host h2 --process redis --seed 5
        """
        from faultline.cluster.faults.kinds.corrupt import corrupt

        call = FaultCall(self._open(), self._listener, process=process, **options)
        return corrupt(call, pattern=files, truncate=truncate, force=force)

    @lasting_command
    def partition(
        self,
        *,
        unmeasured: Annotated[bool, "Skip measuring the effect."] = False,
        for_: HealAfter = None,
        dry_run: DryRun = False,
        **shape: Unpack[PartitionShape],
    ) -> "Result[PartitionResult]":
        """Block, reset or slow down network links.

        Several partitions can be active at once. Each one lasts until --for expires or you run `fab
        heal`.

        Example: fab partition --groups 'h1|h2,h3' --for 120
        """
        from faultline.cluster.faults.kinds.partition import partition
        from faultline.cluster.faults.network.partition_options import PartitionOptions

        call = FaultCall(self._open(), self._listener, for_=for_, dry_run=dry_run)
        return partition(call, PartitionOptions(**shape), unmeasured)

    @lasting_command
    def skew_clock(
        self,
        *,
        back: Annotated[Duration, "Set the clock back by this much, such as 500ms or 1h."] = None,
        forward: Annotated[Duration, "Set the clock forward by this much."] = None,
        process: Annotated[
            Text,
            "Only skew this process, such as redis, worker-0 or client-1 (default: all of the"
            " host's programs).",
        ] = None,
        unmeasured: Annotated[bool, "Skip measuring the effect."] = False,
        off: Annotated[bool, "End the fault and return to the real time."] = False,
        for_: HealAfter = None,
        **options: Unpack[HostTargets],
    ) -> "Result[StartedFault | EndedFault]":
        """Step the wall clock of a host's programs temporarily.

        The machine's own clock and the monotonic clock are not affected. The host must be an x86-64
        machine that allows its programs to be traced, as it does for root.

        Example: fab skew-clock --host h2 --back 1h
        """
        from faultline.cluster.faults.kinds.clock_faults import skew_clock

        if off:
            self._warn_ignored("with --off", seed=options.get("seed"))

        call = FaultCall(self._open(), self._listener, process=process, for_=for_, **options)
        return skew_clock(call, back=back, forward=forward, unmeasured=unmeasured, off=off)

    @lasting_command
    def power_cut(
        self,
        *,
        for_: Annotated[
            Duration,
            "Keep the host off for this long, such as 5s or 20m (default: restart immediately).",
        ] = None,
        **options: Unpack[HostTargets],
    ) -> "Result[PowerCut]":
        """Kill all processes on a host and discard unsynced writes.

        If you select several hosts, they lose power simultaneously. This command requires root and
        the [cluster] disk setting in the inventory.

        Example: fab power-cut --host h2 --for 5
        """
        from faultline.cluster.faults.kinds.disk_faults import power_cut

        return power_cut(FaultCall(self._open(), self._listener, for_=for_, **options))

    @command
    def power_on(self, *, host: OnlyHosts = None) -> "Result[EndedFault]":
        """Turn hosts back on after `power-cut --for`.

        Example: fab power-on --host h2
        """
        from faultline.cluster.faults.end_early import end
        from faultline.cluster.faults.kinds.disk_faults import POWER_CUT

        return end(FaultCall(self._open(), self._listener, host), POWER_CUT)

    @lasting_command
    def fill_disk(
        self,
        *,
        off: Annotated[bool, "End the fault and free the disk space."] = False,
        for_: HealAfter = None,
        **options: Unpack[HostTargets],
    ) -> "Result[StartedFault | EndedFault]":
        """Fill up a host's disk temporarily.

        This command requires root and the [cluster] disk setting in the inventory.

        Example: fab fill-disk --host h2 --for 30
        """
        from faultline.cluster.faults.kinds.disk_faults import fill_disk

        if off:
            self._warn_ignored("with --off", seed=options.get("seed"))

        call = FaultCall(self._open(), self._listener, for_=for_, **options)
        return fill_disk(call, off=off)

    @lasting_command
    def stall_disk(
        self,
        *,
        off: Annotated[bool, "End the fault and let the waiting writes continue."] = False,
        for_: HealAfter = None,
        **options: Unpack[HostTargets],
    ) -> "Result[StartedFault | EndedFault]":
        """Make every write to a host's disk wait until the fault ends.

        This command requires root and the [cluster] disk setting in the inventory.

        Example: fab stall-disk --host h2 --for 20
        """
        from faultline.cluster.faults.kinds.disk_faults import stall_disk

        if off:
            self._warn_ignored("with --off", seed=options.get("seed"))

        call = FaultCall(self._open(), self._listener, for_=for_, **options)
        return stall_disk(call, off=off)

    @lasting_command
    def inject(
        self,
        name: Annotated[Text, "The name of a [[faults]] table in the inventory."] = None,
        *,
        host: Annotated[
            Hosts,
            "Target hosts, such as h1,h2 (default: the first host that runs the fault's program).",
        ] = None,
        all: Annotated[bool, "Target every host that runs the fault's program."] = False,
        random: Annotated[bool, "Pick one matching host at random."] = False,
        seed: Annotated[
            Number, "Random seed, for --random and for {seed} in the fault's commands."
        ] = None,
        for_: HealAfter = None,
        off: Annotated[bool, "Heal the fault now."] = False,
        dry_run: DryRun = False,
    ) -> "Result[InjectResult | EndedFault]":
        """Inject one of your own faults from the inventory.

        Exits with code 1 if the fault's command fails or times out.

        Example: fab inject leave --host h2 --for 10
        """
        from faultline.cluster.faults.kinds.custom import inject

        call = FaultCall(
            self._open(),
            self._listener,
            host=host,
            all=all,
            random=random,
            seed=seed,
            for_=for_,
            dry_run=dry_run,
        )
        return inject(call, name, off=off)

    @command
    def faults(
        self,
        *,
        last: Annotated[Duration, "How far back to look, such as 90s or 20m (default: 1h)."] = None,
    ) -> "Result[Faults]":
        """List recent faults and unexpected program exits.

        Exits with code 1 if a host is unreachable.

        Example: fab faults --last 10m
        """
        from faultline.cluster.faults.past_faults import faults

        inventory = self._open()
        seconds = units.duration(0).optional("--last", last, default=3600.0)
        return faults(inventory, seconds, self._listener)

    @asks_every_host
    @command
    def heal(
        self,
        *,
        only: Annotated[
            Names,
            "Heal only these faults. Use the IDs from `fab status`, such as partition-1a2b3c.",
        ] = None,
        all: Annotated[bool, "Heal all faults, not just partitions."] = False,
        force: Annotated[
            bool, "If the heal command of one of your own faults fails, forget the fault."
        ] = False,
    ) -> "Result[HealResult]":
        """Heal partitions and check that all hosts are reachable.

        Also reports how many of the latest job's splits each replica is missing.

        Exits with code 1 if some hosts still cannot reach each other.

        Example: fab heal --all
        """
        from faultline.cluster.faults.heal import heal

        report = heal(self._open(), self._listener, listed(only), every=all, force=force)
        word_count_of(self).report_drift(report)
        return report.result()
