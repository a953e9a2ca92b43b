"""Commands that break something, and those that end it."""

from collections.abc import Callable, Sequence
from typing import Annotated, TypedDict, Unpack

from faultline.tasks.command import (
    DryRun,
    Duration,
    Hosts,
    Names,
    Number,
    Options,
    Percent,
    Seed,
    Several,
    Text,
    Value,
    command,
    lasting,
)

Links = Annotated[Several, Value("FROM:TO", ",")]
Ports = Annotated[float | str | Sequence[int | str] | None, Value("PORTS", ",")]
For = Annotated[
    Duration, "fault duration, after which it ends by itself: 90 or 90s, 20m, 1h (default: 60 s)"
]


class Program(TypedDict, total=False):
    """Options that select the Redis or driver of a host."""

    host: Annotated[Text, "host (default: the first; all with --all or --random)"]
    random: Annotated[bool, "one matching target, chosen at random"]
    seed: Seed
    dry_run: DryRun


class LastingProgram(Program, total=False):
    for_: For


class Workers(Program, total=False):
    worker: Annotated[Number, "worker number (default: 0; all with --all or --random)"]
    all: Annotated[bool, "all workers that match --host and --worker"]


class LastingWorkers(Workers, total=False):
    for_: For


ProcessName = Annotated[
    Text,
    "process name as in `fab status`: node, redis, worker-0 (default: your own program, if there"
    " is just one)",
]


class Process(Program, total=False):
    process: ProcessName
    all: Annotated[bool, "on all hosts that match"]


class LastingProcess(Process, total=False):
    for_: For


class Limits(TypedDict, total=False):
    cpu: Annotated[Percent, "CPU limit in percent of one core: 50 is half a core"]
    to: Annotated[Percent, "CPU limit relative to the current, measured CPU time: 50%"]
    unmeasured: Annotated[bool, "do not measure the effect, which takes some seconds"]


class LimitedProcess(Limits, LastingProcess, total=False):
    """Options of slow."""


class LimitedWorkers(Limits, LastingWorkers, total=False):
    """Options of slow-worker."""


OnlyHost = Annotated[Text, "only this host (default: all that are affected)"]


class Affected(TypedDict, total=False):
    host: OnlyHost
    worker: Annotated[Number, "only this worker number (default: all that are affected)"]
    all: Annotated[bool, "all that match (the default)"]


class AffectedProcess(TypedDict, total=False):
    process: Annotated[Text, "only this process (default: all that are affected)"]
    host: OnlyHost


def _select(typed: Options) -> None:
    """Combine the options that select targets into one, a `Selection`."""
    from faultline.faults.targets import Selection  # noqa: PLC0415 - only for these commands

    names = {"host": None, "worker": None, "all": False, "random": False, "seed": None}
    names["process"] = None
    typed["selection"] = Selection(*(typed.pop(name, value) for name, value in names.items()))


def _of(kind: str) -> Callable[[Options], None]:
    def prepare(typed: Options) -> None:
        _select(typed)
        typed["kind"] = kind

    return prepare


def _shape(typed: Options) -> None:
    """Combine the options for links into one, a `PartitionOptions`."""
    from faultline.faults.network.options import PartitionOptions  # noqa: PLC0415 - as above

    others = ("inventory", "json", "for_", "dry_run", "unmeasured")
    links = {name: typed.pop(name) for name in list(typed) if name not in others}
    typed["shape"] = PartitionOptions(at_random=links.pop("random"), **links)


class FaultCommands:
    """Faults"""

    @command("faultline.faults.commands.plain", _of("kill"))
    def kill(self, **options: Unpack[Process]) -> None:
        """Kill any process by SIGKILL; supervisord starts it again.

        Example: fab kill --process node --host h2
        """

    @lasting
    @command("faultline.faults.commands.plain", _of("pause"))
    def pause(self, **options: Unpack[LastingProcess]) -> None:
        """Pause any process by SIGSTOP until a deadline.

        It resumes at the deadline or by resume.

        Example: fab pause --process node --host h2 --for 20
        """

    @command("faultline.faults.actions.end", _of("pause"))
    def resume(self, **options: Unpack[AffectedProcess]) -> None:
        """Resume paused processes.

        Example: fab resume --host h2
        """

    @lasting
    @command("faultline.faults.commands.slow", _of("slow"))
    def slow(self, **options: Unpack[LimitedProcess]) -> None:
        """Limit the CPU time of any process, and measure the effect.

        The limit outlives restarts. It ends at its deadline or by restore.

        Example: fab slow --process node --cpu 10 --host h2
        """

    @command("faultline.faults.actions.end", _of("slow"))
    def restore(self, **options: Unpack[AffectedProcess]) -> None:
        """Remove CPU limits.

        Example: fab restore --process node
        """

    @lasting
    @command("faultline.faults.commands.plain", _of("stop"))
    def stop(self, **options: Unpack[LastingProcess]) -> None:
        """Stop any process until a deadline.

        It starts again at the deadline or by start.

        Example: fab stop --process node --host h2 --for 20
        """

    @command("faultline.faults.actions.end", _of("stop"))
    def start(self, **options: Unpack[AffectedProcess]) -> None:
        """Start the processes that stop has stopped.

        Example: fab start --host h2
        """

    @lasting
    @command("faultline.faults.commands.slow", _of("slow-worker"))
    def slow_worker(self, **options: Unpack[LimitedWorkers]) -> None:
        """Limit a worker's CPU time, and measure the effect.

        The limit outlives the worker's restarts. It ends at its deadline or by restore-worker.

        Example: fab slow-worker --cpu 50 --host h1 --worker 0 --for 120
        """

    @command("faultline.faults.actions.end", _of("slow-worker"))
    def restore_worker(self, **options: Unpack[Affected]) -> None:
        """Remove the CPU limits that slow-worker set.

        Example: fab restore-worker --host h1 --worker 0
        """

    @command("faultline.faults.commands.plain", _of("kill-worker"))
    def kill_worker(self, **options: Unpack[Workers]) -> None:
        """Kill a worker by SIGKILL; supervisord starts it again.

        Another worker takes over its splits once their lease has expired.

        Example: fab kill-worker --random --seed 7
        """

    @lasting
    @command("faultline.faults.commands.plain", _of("pause-worker"))
    def pause_worker(self, **options: Unpack[LastingWorkers]) -> None:
        """Pause a worker by SIGSTOP until a deadline.

        It resumes at the deadline or by resume-worker.

        Example: fab pause-worker --host h1 --worker 0 --for 20
        """

    @command("faultline.faults.actions.end", _of("pause-worker"))
    def resume_worker(self, **options: Unpack[Affected]) -> None:
        """Resume paused workers.

        Example: fab resume-worker --host h1 --worker 0
        """

    @lasting
    @command("faultline.faults.commands.crash_worker", _select)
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
    ) -> None:
        """Crash a worker at a crash point in its code.

        Example: fab crash-worker --at between-commits --host h1 --worker 0
        """

    @lasting
    @command("faultline.faults.redis_commands.kill_redis", _select)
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
        **options: Unpack[LastingProgram],
    ) -> None:
        """Kill a host's Redis by SIGKILL; it returns with its last save.

        Example: fab kill-redis --host h2 --every 2 --for 60
        """

    @lasting
    @command("faultline.faults.commands.plain", _of("stop-redis"))
    def stop_redis(self, **options: Unpack[LastingProgram]) -> None:
        """Shut down a host's Redis until a deadline.

        It starts again at the deadline or by start-redis.

        Example: fab stop-redis --host h2 --for 30
        """

    @command("faultline.faults.actions.end", _of("stop-redis"))
    def start_redis(self, *, host: OnlyHost = None) -> None:
        """Start the Redis servers that stop-redis stopped.

        Example: fab start-redis --host h2
        """

    @command("faultline.faults.redis_commands.wipe_redis", _select)
    def wipe_redis(
        self,
        *,
        yes: Annotated[bool, "do not ask"] = False,
        **options: Unpack[Program],
    ) -> None:
        """Kill a host's Redis by SIGKILL, and delete its files.

        supervisord starts it again, empty.

        Example: fab wipe-redis --host h2
        """

    @command("faultline.faults.commands.plain", _of("kill-driver"))
    def kill_driver(self, **options: Unpack[Program]) -> None:
        """Kill a host's driver by SIGKILL; supervisord starts it again.

        The new driver continues from the manifest on disk.

        Example: fab kill-driver --random --seed 7
        """

    @lasting
    @command("faultline.faults.network.commands.partition", _shape)
    def partition(
        self,
        *,
        isolate: Annotated[
            Hosts, "hosts to cut off from every other host: h2,h3 (default: the last)"
        ] = None,
        groups: Annotated[
            Several, Value("GROUPS", "|"), "groups that stay connected inside: 'h1|h2,h3'"
        ] = None,
        one_way: Annotated[Links, "one-way cuts: h1:h2 drops packets from h1 to h2"] = None,
        links: Annotated[
            Links, "worker-to-Redis cuts: h1:h2 cuts h1's workers off from h2's Redis"
        ] = None,
        ring: Annotated[
            bool, "majority ring: each host receives from a different majority (3+ hosts)"
        ] = False,
        random: Annotated[bool, "random set of one-way cuts"] = False,
        seed: Seed = None,
        loss: Annotated[Percent, "packet loss in percent, instead of a full cut"] = None,
        rate: Annotated[Text, "bandwidth limit, instead of a cut: 1mbit"] = None,
        delay: Annotated[
            Duration, "packet delay, instead of a cut: 50ms (kernels with netem)"
        ] = None,
        jitter: Annotated[Duration, "random variation of --delay: 10ms"] = None,
        port: Annotated[
            Ports, "only packets from or to these TCP and UDP ports: 7000 or 7000,7001"
        ] = None,
        unmeasured: Annotated[bool, "do not measure the effect"] = False,
        for_: For = None,
        dry_run: DryRun = False,
    ) -> None:
        """Cut or slow links between hosts, and measure the effect.

        Partitions add up. Each ends at its deadline or by heal.

        Example: fab partition --groups 'h1|h2,h3' --for 120
        """

    @command("faultline.faults.past_faults.faults")
    def faults(
        self,
        *,
        last: Annotated[Duration, "how long ago they may have ended: 90, 20m (default: 1h)"] = None,
    ) -> None:
        """List the latest faults with their begin and end.

        Exit code 1: a host does not answer.

        Example: fab faults --last 10m
        """

    @command("faultline.control.commands.heal.heal")
    def heal(
        self,
        *,
        only: Annotated[Names, "fault IDs from fab status: partition-1a2b3c,..."] = None,
        all: Annotated[bool, "end all faults, not only partitions"] = False,
    ) -> None:
        """End partitions, and prove that all hosts connect again.

        It also says how many splits of the latest job each replica misses.

        Exit code 1: some hosts still do not reach each other.

        Example: fab heal --all
        """
