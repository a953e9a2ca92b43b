"""Lab 5: three replicas that accept writes independently and are merged later."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import closing, nullcontext
from functools import cache, lru_cache, partial
from itertools import count as numbers
from typing import Any

from faultline.cluster.wc_client.job_hosts import Answer
from faultline.course.experiments.conclusions import UNKNOWN
from faultline.course.experiments.experiment_result import WORDS_COUNTED
from faultline.course.experiments.lab import HOSTS, LabCluster
from faultline.course.experiments.model import Arms, experiment
from faultline.course.experiments.theory import LOWER, figure, ratio
from faultline_common.reporting.formats import format_size
from faultline_common.wording import plural
from wc.counts import delta
from wc.crdt.pn_counter import Dot, PNCounter
from wc.crdt.state_file import Delta, Reader

#: Disable background repair, so that only `fab read-repair` repairs the replicas.
MANUAL_REPAIR: dict[str, Any] = {"interval_seconds": 0}
#: Disable checkpoints and compaction.
IN_MEMORY: dict[str, Any] = {"durability": "none", "compact_after": 86400}
#: How many seconds to leave the network intact after a partition. This is long enough for the
#: hosts to reconnect, and for the chart, which has one sample per second, to show the recovery.
SETTLE_SECONDS = 2.0
#: Different ways to merge the states of h1, h2 and h3. The last four must give the same result.
MERGES: dict[str, Callable[[PNCounter, PNCounter, PNCounter], PNCounter]] = {
    "h1 alone": lambda h1, _, __: h1,
    "h3 alone": lambda _, __, h3: h3,
    "h1, h2, h3 merged": lambda h1, h2, h3: h1.merge(h2).merge(h3),
    "h3, h2, h1 merged": lambda h1, h2, h3: h3.merge(h2).merge(h1),
    "h1 merged with h2 and h3": lambda h1, h2, h3: h1.merge(h2.merge(h3)),
    "all merged twice": lambda h1, h2, h3: h1.merge(h2).merge(h3).merge(h1).merge(h2).merge(h3),
}


def state(lab: LabCluster, host: str, job: str) -> PNCounter:
    """Export a job's state from a host's replica and return it as a `PNCounter`.

    The job must not have any compacted or retracted splits.

    Raises CommandError if the export fails, or StateError if the exported file cannot be read.
    """
    file = lab.folder / "state.sqlite"
    lab.fab("merge-counters", "--export", host, "--job", job, "--file", str(file))
    with closing(Reader(file)) as reader:
        records = [record for _, record in reader.records() if isinstance(record, Delta)]
    packed = {Dot(record.origin, record.seq): record.packed for record in records}
    return PNCounter({dot: delta.unpack(data) for dot, data in packed.items()})


def partitioned_job(lab: LabCluster, text: str, hosts: Sequence[str], duration: str) -> float:
    """Run a job while isolating each host in turn, and return the job's duration in seconds.

    Each partition lasts for ``duration``, or until the job ends, and the replicas are repaired
    before the next one starts. Correct counts prove nothing unless the replicas diverged, so the
    run is valid only if every isolated replica fell behind.

    Raises FaultMissed if the experiment should be repeated with more input.
    """
    name, unaffected = lab.start(text), []
    lab.await_counts(name)
    for number, host in enumerate(hosts):
        if number:
            lab.await_status(name, _is_repaired)
            time.sleep(SETTLE_SECONDS)
        lab.inject(f"partition --isolate {host} --for {duration}")
        if not _falls_behind(lab, name, host):
            unaffected.append(host)
    answer = lab.follow(name)
    if hosts:
        lab.fab("heal")
        time.sleep(SETTLE_SECONDS)
    lab.await_end(name)
    lab.end(name)
    if unaffected:
        lab.missed("partition", f"The replicas did not diverge while {unaffected[0]} was isolated.")
    else:
        lab.plot_divergence(name, hosts)
    return float(answer["seconds"])


def _is_partitioned(status: Answer) -> bool:
    return any(fault["fault"] == "partition" for fault in status["faults"])


def _is_repaired(status: Answer) -> bool:
    return not _is_partitioned(status) and not any(status["job"]["missing"].values())


def _falls_behind(lab: LabCluster, job: str, host: str) -> bool:
    """Return True once an isolated replica is missing splits, or False if it heals before that."""

    def is_behind(status: Answer) -> bool:
        return bool(status["job"]["missing"].get(host))

    status = lab.await_status(job, lambda status: is_behind(status) or not _is_partitioned(status))
    return status is not None and is_behind(status)


@experiment("Lab 5")
def replicas(lab: LabCluster) -> Arms:
    """Do three replicas slow down a job when there are no faults?"""
    text = lab.text(lab.pick(100, 400), (1,) * 64)
    lab.explain(
        f"Workers count each split once but send its counts to {HOSTS} replicas, which share this "
        f"machine's cores. Storing the counts therefore takes {HOSTS} times as much work, while "
        "the cost of counting stays the same.",
        {"three replicas": ratio(1, HOSTS)},
    )
    modes = {"one Redis": "single", "three replicas": "crdt"}
    return {name: lab.timed_job(text, redis={"replication": mode}) for name, mode in modes.items()}


@experiment("Lab 5", "time of a commit, ms")
def delays(lab: LabCluster) -> Arms:
    """Does a commit take longer if the links between the hosts are slow?"""
    # Each value is (replication mode, worker is on the primary's host, round trips per commit).
    places = {
        "crdt": ("crdt", False, 1),
        "wait, on the primary's host": ("wait", True, 1),
        "wait, on another host": ("wait", False, 2),
    }
    one_way = lab.pick((50,), (1, 10, 50))

    def commit(mode: str, on_primary: bool, ms: float) -> float:
        lab.cluster(redis={"replication": mode})
        roles = {server["host"]: server["role"] for server in lab.fab("status")["servers"]}
        host = max(("h1", "h2", "h3"), key=lambda h: (roles.get(h) == "primary") == on_primary)
        fault = f"partition --groups h1|h2|h3 --delay {ms:g}ms"
        with lab.broken(fault, "heal") if ms else nullcontext():
            return lab.commit_ms(host)

    lab.explain(
        'In "crdt" mode, a worker writes to all reachable replicas in parallel, so a commit takes '
        'one round trip (twice the delay). In "wait" mode, the primary needs one round trip to '
        "reach a replica, and workers on other hosts need an extra round trip to the primary.",
        # Allow an extra 1 ms for the processes involved to wake up.
        lambda medians: {
            f"{name}, {ms:g} ms": figure(
                2 * trips * ms, 2 * trips * ms + medians[f"{name}, 0 ms"] + 1
            )
            for name, (*_, trips) in places.items()
            for ms in one_way
        },
    )
    return [
        {f"{name}, {ms:g} ms": partial(commit, mode, on_primary, ms) for ms in (0, *one_way)}
        for name, (mode, on_primary, _) in places.items()
    ]


@experiment("Lab 5", "splits counted again", yes="lower")
def rollback(lab: LabCluster) -> Arms:
    """Is less work repeated after a crash if there are three replicas?"""
    text = lab.long_text()
    lab.explain(
        "If there is only one Redis server, wiping it loses all the counts so far. With three "
        "replicas, the wiped server recovers its data from the other two, and a split is "
        "recounted only if neither of them has it.",
        {"one of three emptied": LOWER},
    )

    def recounted(mode: str) -> float:
        lab.cluster(slow=True, redis={"replication": mode, "durability": "none"})
        answer = lab.job(text, faults=["wipe-redis --host h1 --yes --force"], under_way=True)
        return float(answer["losses"]["recounted"])

    return {
        "one Redis, emptied": partial(recounted, "single"),
        "one of three emptied": partial(recounted, "crdt"),
    }


@experiment("Lab 5", "seconds of the repair")
def repair(lab: LabCluster) -> Arms:
    """Does read repair take longer if more data is missing?"""
    sizes = lab.pick((5, 50), (5, 50, 500))
    texts = {size: lab.text(size, (1,) * (size * 4)) for size in sizes}

    @cache
    def jobs() -> dict[int, str]:
        """Run the jobs before h3 joins, so that h3 can only get their counts from read repair."""
        lab.reset()
        lab.cluster(hosts=2, redis=IN_MEMORY, repair=MANUAL_REPAIR)
        names = {size: lab.new_name() for size in sizes}
        for size, name in names.items():
            lab.fab("start-job", "--input", texts[size], "--name", name, "--top", "0")
        lab.cluster(redis=IN_MEMORY, repair=MANUAL_REPAIR)
        return names

    def copy(size: int) -> float:
        name = jobs()[size]
        lab.fab("wipe-redis", "--host", "h3", "--yes")
        answer = lab.fab("read-repair", "--job", name)
        if answer["copied"]:
            copied = f"{plural(answer['copied'], 'split')}, {format_size(answer['bytes'])}"
            lab.effects.append(f"read-repair: copied {copied}")
        else:
            lab.wrong.append(f"{UNKNOWN}: Read repair found nothing to copy.")
        lab.verify(name)
        return float(answer["seconds"])

    lab.explain(
        "Read repair compares the replicas and copies only the missing splits. It has a fixed "
        "cost plus a cost per missing split, so its duration grows at most linearly with the "
        "amount of text.",
        {f"{size:g} MB of text": ratio(1, size / sizes[0]) for size in sizes[1:]},
    )
    return {f"{size:g} MB of text": partial(copy, size) for size in sizes}


@experiment("Lab 5", yes="right")
def partitions(lab: LabCluster) -> Arms:
    """Are the counts correct if the network is repeatedly partitioned and healed?"""
    text = lab.text(lab.pick(180, 360), (1,) * lab.pick(1200, 2400))
    lab.explain(
        "During a partition, workers commit to the replicas they can reach, and repair copies "
        "the missing splits afterwards. A replica applies each split only once, even if both "
        "sides counted it."
    )

    def count(times: int) -> float:
        # Use few workers and frequent repairs, so that the job outlasts three partitions.
        lab.cluster(slow=True, workers={"per_host": 1}, repair={"interval_seconds": 2})
        hosts = [f"h{1 + number % 3}" for number in range(times)]
        return partitioned_job(lab, text, hosts, "3s")

    cuts = lab.pick((0, 2), (0, 1, 3))
    return {plural(number, "cut"): partial(count, number) for number in cuts}


@experiment("Lab 5", WORDS_COUNTED, yes="right")
def merges(lab: LabCluster) -> Arms:
    """Are the counts correct no matter how often or in what order replicas are merged?"""
    text = lab.text(lab.pick(100, 200), (1,) * 64)
    lab.explain(
        "A replica's state is a set of splits with their counts, and a merge is the union of "
        "two sets. A union is commutative, associative and idempotent, so neither order nor "
        "repetition changes the result."
    )

    @lru_cache(1)
    def diverged_states(_: int) -> list[PNCounter]:
        """Run a job with h3 isolated, and return each replica's state during the partition."""
        lab.cluster(slow=True, redis={"compact_after": 86400})
        name = lab.start(text)
        lab.inject("partition --isolate h3 --for 10m")
        lab.await_counts(name)
        h1, h2, h3 = (state(lab, host, name) for host in ("h1", "h2", "h3"))
        lab.fab("heal")
        lab.follow(name)
        merged = [merge(h1, h2, h3) for merge in MERGES.values()][2:]
        if any(state != merged[0] for state in merged):
            lab.wrong.append("The result depends on the order of the merges.")
        if not merged[0] <= state(lab, "h1", name):
            lab.wrong.append("The final state is missing counts from one side of the partition.")
        lab.end(name)
        return [h1, h2, h3]

    def arm(merge: Callable[[PNCounter, PNCounter, PNCounter], PNCounter]) -> Callable[[], float]:
        run = numbers()  # within a round, all arms merge the same states
        return lambda: sum(merge(*diverged_states(next(run))).value().values())

    return {label: arm(merge) for label, merge in MERGES.items()}


@experiment("Lab 5", yes="right")
def sides(lab: LabCluster) -> Arms:
    """Does a job finish with correct counts if one of three hosts is isolated?"""
    text = lab.long_text()
    lab.explain(
        "A commit needs only one replica, so both sides keep working, and each adopts the "
        "other's splits if the partition lasts long enough. A split has the same ID and counts "
        "wherever it is processed, so nothing is added twice when the partition heals."
    )

    def count(duration: str = "") -> float:
        lab.cluster(slow=True)
        return partitioned_job(lab, text, ["h3"] if duration else [], duration)

    return {
        "no cut": count,
        "one host cut off for 5 s": partial(count, "5s"),
        "one cut off until the end": partial(count, "10m"),
    }
