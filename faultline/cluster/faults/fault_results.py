"""Result types for fault commands, as printed by `--json` and returned by `faultline.Cluster`."""

from collections.abc import Mapping, Sequence
from typing import Any, NotRequired, TypedDict

from provision.agent.history import Damage


class Failure(TypedDict):
    """An error on one target of a fault command."""

    #: The host or process that failed, such as `h1` or `h1 worker-0`.
    target: str
    #: What went wrong.
    error: str


class Hit(TypedDict):
    """A process that was killed."""

    #: The host that the process ran on.
    host: str
    #: The name of the process, such as `redis` or `worker-0`.
    target: str
    #: The ID of the killed process.
    pid: int


class Lasting(TypedDict):
    """A fault with a duration, on one host."""

    #: The fault's ID, which `fab heal --only` accepts.
    id: str
    #: The type of fault, such as `pause` or `partition`.
    fault: str
    #: What the fault does, such as `cuts-off` or `keeps-down`.
    traits: Sequence[str]
    #: The affected host.
    host: str
    #: The affected process, or the fault's ID if it affects the whole host or its network.
    target: str
    #: The number of seconds from the injection until the fault heals automatically.
    seconds_left: float
    #: What the fault does on this host. Only present for a partition.
    text: NotRequired[str]


class Affected(TypedDict):
    """A one-off fault from the inventory, on one host."""

    #: The ID under which `fab faults` lists it.
    id: str
    #: What it did, such as `restarts`.
    traits: Sequence[str]
    #: The affected host.
    host: str
    #: The affected program.
    target: str


class DamagedFile(Damage):
    """A file that was damaged on one host."""

    #: The ID under which `fab faults` lists the fault.
    id: str
    #: The affected host.
    host: str
    #: The program that the file belongs to.
    target: str
    #: Why the program was not ready a few seconds later. Absent if it was ready.
    not_ready: NotRequired[str]


class Measured(TypedDict):
    """The CPU time that a slowed process could get, measured by adding load next to it."""

    #: The host that the process runs on.
    host: str
    #: The name of the process.
    target: str
    #: The CPU usage of the process and the added load together, in percent of one core.
    percent: float
    #: The CPU usage of the process alone, in percent of one core.
    worker_percent: float
    #: How long the measurement took, in seconds.
    seconds: float
    #: The limit that was found in place, in percent of one core, or None if there was none.
    limit: float | None
    #: The number of scheduling periods in which the limit was reached.
    throttled: int


class SkewedClock(TypedDict):
    """The effect of a clock step on one host, or on one of its processes."""

    #: The affected host.
    host: str
    #: The affected process, or the fault's ID if it affects all of the host's programs.
    target: str
    #: How many running processes were found to have the stepped clock, including child processes.
    processes: int
    #: How far the clock of a test process moved when it got the same step, in seconds.
    seconds: float
    #: How many nanoseconds the test process took to read a clock with the step.
    read_ns: float
    #: How many nanoseconds that took without the step.
    normal_read_ns: float


class Gone(TypedDict):
    """A fault that was healed on one host."""

    #: The fault's ID.
    id: str
    #: The host that the fault was on.
    host: str


class Disappeared(Gone):
    """A fault that was already gone when it was due to be healed."""

    #: Why the fault disappeared.
    reason: str


class Abandoned(Gone):
    """One of your faults that `force` has given up on. It may still have an effect."""

    #: Why its heal command failed.
    reason: str


class LeftOpen(TypedDict):
    """Traffic between two hosts that a partition could not cover."""

    #: The host on which the traffic stays open.
    host: str
    #: The host at the other end.
    peer: str
    #: The peer's addresses that stay open. Empty if they are unknown.
    addresses: list[str]
    #: A message that explains why the traffic stays open.
    text: str


class Answer(TypedDict, total=False):
    """What the results of all fault commands have in common."""

    #: The targets on which the command failed. Only present if there are any.
    errors: list[Failure]


class Seeded(Answer, total=False):
    """What the results of all commands that can pick random targets have in common."""

    #: The seed that repeats the choice of targets. Only present if they were chosen at random.
    seed: int


class KillResult(Seeded):
    """The result of killing processes that restart immediately."""

    #: The processes that were killed. Empty in a dry run.
    killed: list[Hit]
    #: True if the command only showed what it would do.
    dry_run: bool


class WipeResult(Seeded):
    """The result of deleting all data from Redis servers."""

    #: The Redis processes that were killed and wiped. Empty in a dry run.
    wiped: list[Hit]
    #: True if the command only showed what it would do.
    dry_run: bool


class CorruptResult(Seeded):
    """The result of damaging data files. `seed` is always present, and repeats the damage."""

    #: The damaged files, one for each program. Empty in a dry run.
    damaged: list[DamagedFile]
    #: True if the command only showed what it would do.
    dry_run: bool


class Injected(Seeded):
    """What the results of all commands that inject a timed fault have in common."""

    #: The injected faults, one for each affected process or host.
    faults: list[Lasting]
    #: True if the command only showed what it would do.
    dry_run: bool


class StartedFault(Injected):
    """The result of injecting a fault that lasts until it expires or is healed."""

    #: The effect of each CPU limit. Only present for a slowdown, unless `unmeasured` is set.
    measured: NotRequired[list[Measured]]
    #: The effect of each clock step. Only present for `skew-clock`, unless `unmeasured` is set.
    clocks: NotRequired[list[SkewedClock]]


class InjectResult(Injected):
    """The result of injecting one of your own faults.

    `seed` is also present if the fault's commands use `{seed}`.
    """

    #: Where a one-off fault was applied. A fault with a heal command is in `faults` instead.
    affected: list[Affected]


class TimedKillResult(Injected):
    """The result of a kill with `for_`, which keeps the processes down for that long."""

    #: The processes that were killed. Empty in a dry run.
    killed: list[Hit]


class PowerCut(TimedKillResult):
    """The result of a power cut.

    Without `for_`, the power returns at once and `faults` is empty.
    """

    #: The number of bytes that each file lost, as `{host: {path: bytes}}`.
    shortened: dict[str, dict[str, int]]


class PartitionResult(Injected):
    """The result of cutting or degrading network links.

    `faults` is empty in a dry run, or if the partition could not be applied on every host. Neither
    `round_trip_ms` nor `reachability` is present in those cases, or with `unmeasured`.
    """

    #: The partition's ID, which `fab heal --only` accepts.
    id: str
    #: How long the partition lasts, in seconds.
    seconds: float
    #: The directions in which packets are affected, as `[sender, receiver]` pairs of hosts.
    cuts: list[tuple[str, str]]
    #: The affected connections from workers to Redis, as `[worker host, Redis host]` pairs.
    links: list[tuple[str, str]]
    #: True if the cluster uses firewall rules, and False if it can only simulate a partition.
    firewall: bool
    #: The traffic that the partition could not cover.
    left_open: list[LeftOpen]
    #: The measured round-trip times in milliseconds, as `{source: {destination: time}}`. None means
    #: that there was no answer. Only present with `delay`.
    round_trip_ms: NotRequired[dict[str, dict[str, float | None]]]
    #: Whether each host could connect to each host, as `{source: {destination: bool}}`. A
    #: destination on a port other than Redis's is written like `h1:7000`. Only present if the links
    #: are cut completely.
    reachability: NotRequired[dict[str, dict[str, bool]]]


class EndedFault(Answer):
    """The result of healing one type of fault."""

    #: The IDs of the faults that were healed. Empty in a dry run.
    healed: list[str]
    #: The faults that had already disappeared. Only present if there are any.
    vanished: NotRequired[list[Disappeared]]


class HealResult(Answer):
    """The result of healing partitions or other faults.

    `reachability` and `reachable` are absent if you use `only` to heal faults other than
    partitions. `job` and the keys that follow it are present if `reachable` is True and the cluster
    has a job and several replicas.
    """

    #: The faults that were healed, one for each host that they were on.
    healed: list[Gone]
    #: The faults that had already disappeared. Only present if there are any.
    vanished: NotRequired[list[Disappeared]]
    #: Your faults that could not be healed, and that `force` gave up on. Only present if there are
    #: any.
    abandoned: NotRequired[list[Abandoned]]
    #: The hosts on which a fault may still be active. Only present if there are any.
    not_healed: NotRequired[list[str]]
    #: Whether each host could connect to each host afterward, as `{source: {destination: bool}}`. A
    #: destination on a port other than Redis's is written like `h1:7000`.
    reachability: NotRequired[dict[str, dict[str, bool]]]
    #: True if all hosts can reach each other, and every Redis server is running.
    reachable: NotRequired[bool]
    #: The name of the latest job.
    job: NotRequired[str]
    #: How many of that job's splits and retractions each replica is missing, by host.
    missing: NotRequired[dict[str, int]]
    #: True if the job cannot finish until you run `fab read-repair`.
    needs_repair: NotRequired[bool]
    #: The other jobs whose replicas are not identical.
    other_differing_jobs: NotRequired[list[str]]


def failures(answer: Mapping[str, Any]) -> list[Failure]:
    """Return the errors in a fault command's result."""
    errors = answer.get("errors", ())
    if isinstance(errors, Mapping):  # `restart` reports them by host
        return [Failure(target=host, error=error) for host, error in errors.items()]
    return list(errors)


def targets_hit(answer: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the targets that a fault command affected without an error, given its result."""
    if answer.get("dry_run"):
        return []

    # Depending on the command, the targets are listed under one of these keys.
    keys = ("faults", "killed", "wiped", "damaged", "affected", "restarted")
    lists = (answer.get(key) for key in keys)
    hits: Sequence[dict[str, Any]] = next(filter(None, lists), ())
    failed_targets = {error["target"] for error in failures(answer)}

    successful_hits = []
    for hit in hits:
        host_failed = hit["host"] in failed_targets
        process_failed = f"{hit['host']} {hit['target']}" in failed_targets
        if not host_failed and not process_failed:
            successful_hits.append(hit)
    return successful_hits
