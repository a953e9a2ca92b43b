"""Commands that break something, and those that end it."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Annotated, Any, TypedDict, Unpack

from faultline.tasks.command import Commands, command, own_process
from faultline.tasks.lasting import lasting
from faultline.tasks.options import (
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
from provision.inventory import units
from provision.inventory.units import listed
from provision.result import Result

if TYPE_CHECKING:
    from faultline.faults.console import Outcome
    from faultline.faults.past_faults import Faults
    from faultline.faults.targets import Selection

Links = Annotated[Nested, Value("FROM:TO", several=True, joint=":")]
Ports = Annotated[float | str | Sequence[int | str] | None, Value("PORTS", several=True)]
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


def _select(options: Mapping[str, Any]) -> "Selection":
    from faultline.faults.targets import Selection

    texts = {name: str(value) for name, value in options.items()}
    return Selection(
        texts.get("host"), texts.get("worker"), "all" in texts, "random" in texts,
        texts.get("seed"), texts.get("process"),
    )  # fmt: skip


def _plain(self: Commands, kind: str, options: Mapping[str, Any]) -> "Outcome":
    from faultline.faults.commands import plain

    return plain(
        self._open(),
        kind,
        _select(options),
        seconds=options.get("for_"),
        dry_run="dry_run" in options,
        listener=self._listener,
    )


def _slow(self: Commands, kind: str, options: Mapping[str, Any]) -> "Outcome":
    from faultline.faults.commands import slow

    return slow(
        self._open(),
        kind,
        _select(options),
        cpu=options.get("cpu"),
        to=options.get("to"),
        seconds=options.get("for_"),
        dry_run="dry_run" in options,
        listener=self._listener,
        unmeasured="unmeasured" in options,
    )


def _end(self: Commands, kind: str, options: Mapping[str, Any]) -> "Outcome":
    from faultline.faults.actions import end

    return end(self._open(), kind, _select(options), listener=self._listener)


class FaultCommands(Commands):
    """Faults"""

    @own_process
    @command
    def kill(self, **options: Unpack[Process]) -> "Result[dict[str, Any]]":
        """Kill any process by SIGKILL; supervisord starts it again.

        Example: fab kill --process node --host h2
        """
        return _plain(self, "kill", options)

    @lasting
    @own_process
    @command
    def pause(self, **options: Unpack[LastingProcess]) -> "Result[dict[str, Any]]":
        """Pause any process by SIGSTOP until a deadline.

        It resumes at the deadline or by resume.

        Example: fab pause --process node --host h2 --for 20
        """
        return _plain(self, "pause", options)

    @own_process
    @command
    def resume(self, **options: Unpack[AffectedProcess]) -> "Result[dict[str, Any]]":
        """Resume paused processes.

        Example: fab resume --host h2
        """
        return _end(self, "pause", options)

    @lasting
    @own_process
    @command
    def slow(self, **options: Unpack[LimitedProcess]) -> "Result[dict[str, Any]]":
        """Limit the CPU time of any process, and measure the effect.

        The limit outlives restarts. It ends at its deadline or by restore.

        Example: fab slow --process node --cpu 10 --host h2
        """
        return _slow(self, "slow", options)

    @own_process
    @command
    def restore(self, **options: Unpack[AffectedProcess]) -> "Result[dict[str, Any]]":
        """Remove CPU limits.

        Example: fab restore --process node
        """
        return _end(self, "slow", options)

    @lasting
    @own_process
    @command
    def stop(self, **options: Unpack[LastingProcess]) -> "Result[dict[str, Any]]":
        """Stop any process until a deadline.

        It starts again at the deadline or by start.

        Example: fab stop --process node --host h2 --for 20
        """
        return _plain(self, "stop", options)

    @own_process
    @command
    def start(self, **options: Unpack[AffectedProcess]) -> "Result[dict[str, Any]]":
        """Start the processes that stop has stopped.

        Example: fab start --host h2
        """
        return _end(self, "stop", options)

    @lasting
    @own_process
    @command
    def slow_worker(self, **options: Unpack[LimitedWorkers]) -> "Result[dict[str, Any]]":
        """Limit a worker's CPU time, and measure the effect.

        The limit outlives the worker's restarts. It ends at its deadline or by restore-worker.

        Example: fab slow-worker --cpu 50 --host h1 --worker 0 --for 120
        """
        return _slow(self, "slow-worker", options)

    @own_process
    @command
    def restore_worker(self, **options: Unpack[Affected]) -> "Result[dict[str, Any]]":
        """Remove the CPU limits that slow-worker set.

        Example: fab restore-worker --host h1 --worker 0
        """
        return _end(self, "slow-worker", options)

    @own_process
    @command
    def kill_worker(self, **options: Unpack[Workers]) -> "Result[dict[str, Any]]":
        """Kill a worker by SIGKILL; supervisord starts it again.

        Another worker takes over its splits once their lease has expired.

        Example: fab kill-worker --random --seed 7
        """
        return _plain(self, "kill-worker", options)

    @lasting
    @own_process
    @command
    def pause_worker(self, **options: Unpack[LastingWorkers]) -> "Result[dict[str, Any]]":
        """Pause a worker by SIGSTOP until a deadline.

        It resumes at the deadline or by resume-worker.

        Example: fab pause-worker --host h1 --worker 0 --for 20
        """
        return _plain(self, "pause-worker", options)

    @own_process
    @command
    def resume_worker(self, **options: Unpack[Affected]) -> "Result[dict[str, Any]]":
        """Resume paused workers.

        Example: fab resume-worker --host h1 --worker 0
        """
        return _end(self, "pause-worker", options)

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
    ) -> "Result[dict[str, Any]]":
        """Crash a worker at a crash point in its code.

        Example: fab crash-worker --at between-commits --host h1 --worker 0
        """
        from faultline.faults.commands import crash_worker

        return crash_worker(
            self._open(),
            _select(options),
            at=at,
            once=once,
            probability=probability,
            off=off,
            seconds=options.get("for_"),
            dry_run="dry_run" in options,
            listener=self._listener,
        )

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
        **options: Unpack[LastingProgram],
    ) -> "Result[dict[str, Any]]":
        """Kill a host's Redis by SIGKILL; it returns with its last save.

        Example: fab kill-redis --host h2 --every 2 --for 60
        """
        from faultline.faults.redis_commands import kill_redis

        return kill_redis(
            self._open(),
            _select(options),
            primary=primary,
            every=every,
            off=off,
            seconds=options.get("for_"),
            dry_run="dry_run" in options,
            listener=self._listener,
        )

    @lasting
    @own_process
    @command
    def stop_redis(self, **options: Unpack[LastingProgram]) -> "Result[dict[str, Any]]":
        """Shut down a host's Redis until a deadline.

        It starts again at the deadline or by start-redis.

        Example: fab stop-redis --host h2 --for 30
        """
        return _plain(self, "stop-redis", options)

    @own_process
    @command
    def start_redis(self, *, host: OnlyHost = None) -> "Result[dict[str, Any]]":
        """Start the Redis servers that stop-redis stopped.

        Example: fab start-redis --host h2
        """
        return _end(self, "stop-redis", {"host": host} if host is not None else {})

    @own_process
    @command
    def wipe_redis(
        self,
        *,
        yes: Annotated[bool, "do not ask"] = False,
        **options: Unpack[Program],
    ) -> "Result[dict[str, Any]]":
        """Kill a host's Redis by SIGKILL, and delete its files.

        supervisord starts it again, empty.

        Example: fab wipe-redis --host h2
        """
        from faultline.faults.redis_commands import wipe_redis

        return wipe_redis(
            self._open(),
            _select(options),
            yes=yes,
            dry_run="dry_run" in options,
            listener=self._listener,
        )

    @own_process
    @command
    def kill_driver(self, **options: Unpack[Program]) -> "Result[dict[str, Any]]":
        """Kill a host's driver by SIGKILL; supervisord starts it again.

        The new driver continues from the manifest on disk.

        Example: fab kill-driver --random --seed 7
        """
        return _plain(self, "kill-driver", options)

    @lasting
    @own_process
    @command
    def partition(
        self,
        *,
        isolate: Annotated[
            Hosts, "hosts to cut off from every other host: h2,h3 (default: the last)"
        ] = None,
        groups: Annotated[
            Nested,
            Value("GROUPS", several=True, joint=","),
            "groups that stay connected inside: 'h1|h2,h3'",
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
    ) -> "Result[dict[str, Any]]":
        """Cut or slow links between hosts, and measure the effect.

        Partitions add up. Each ends at its deadline or by heal.

        Example: fab partition --groups 'h1|h2,h3' --for 120
        """
        from faultline.faults.network.commands import partition
        from faultline.faults.network.options import PartitionOptions

        def text(given: Any, separator: str = ",") -> str | None:
            return None if given is None else separator.join(listed(given, None))

        shape = PartitionOptions(
            text(isolate),
            text(groups, "|"),
            text(one_way),
            text(links),
            ring,
            random,
            text(seed),
            text(loss),
            rate,
            text(delay),
            text(jitter),
            text(port),
        )
        return partition(
            self._open(),
            shape,
            seconds=for_,
            dry_run=dry_run,
            listener=self._listener,
            unmeasured=unmeasured,
        )

    @command
    def faults(
        self,
        *,
        last: Annotated[Duration, "how long ago they may have ended: 90, 20m (default: 1h)"] = None,
    ) -> "Result[Faults]":
        """List the latest faults with their begin and end.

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
    ) -> "Result[dict[str, Any]]":
        """End partitions, and prove that all hosts connect again.

        It also says how many splits of the latest job each replica misses.

        Exit code 1: some hosts still do not reach each other.

        Example: fab heal --all
        """
        from faultline.control.operations.heal import tell_drift
        from faultline.faults.network.commands import heal

        return heal(self._open(), only=only, listener=self._listener, all=all, then=tell_drift)
