"""Lab 5: three replicas that accept writes independently and are merged later."""

from __future__ import annotations

import itertools
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import cache, lru_cache, partial

from faultline.cluster.wc_client.job_hosts import Answer
from faultline.course.experiments.arm import Arm
from faultline.course.experiments.experiment_result import UNKNOWN, Expected
from faultline.course.experiments.lab import HOSTS, LabCluster, Table, equal_files, host_in_rotation
from faultline.course.experiments.metric import WORDS_COUNTED, Metric
from faultline.course.experiments.model import Arms, experiment
from faultline.course.experiments.theory import LOWER, figure, ratio
from faultline_common.reporting.formats import format_size
from faultline_common.wording import plural
from provision.agent.traits import Trait
from wc.counts import delta
from wc.crdt.pn_counter import Dot, PNCounter
from wc.crdt.state_file import Delta, Reader

#: Disable background repair, so that only `fab read-repair` repairs the replicas.
MANUAL_REPAIR: Table = {"interval_seconds": 0}
#: Put off compaction for a day, which is longer than any experiment.
NO_COMPACTION: Table = {"compact_after": 86400}
#: Disable checkpoints and compaction.
IN_MEMORY: Table = {"durability": "none", **NO_COMPACTION}
#: How many seconds to leave the network intact after a partition. This is long enough for the
#: hosts to reconnect, and for the chart, which has one sample per second, to show the recovery.
SETTLE_SECONDS = 2.0
#: The time to allow for the processes involved in a commit to wake up.
WAKE_UP_MS = 1
COMMIT_TIME = Metric("the commit time", "ms", key="time of a commit, ms")
RECOUNTED = Metric("the number of splits recounted", key="splits counted again")
REPAIR_TIME = Metric("the repair time", "s", key="seconds of the repair")

#: A function that combines the states of h1, h2 and h3.
Merge = Callable[[PNCounter, PNCounter, PNCounter], PNCounter]
#: The states of the two sides of a partition, each of which lacks the other side's counts.
SINGLE_SIDES: dict[str, Merge] = {
    "h1 alone": lambda h1, _h2, _h3: h1,
    "h3 alone": lambda _h1, _h2, h3: h3,
}
#: Different ways to merge all three states, which must give the same result.
FULL_MERGES: dict[str, Merge] = {
    "h1, h2, h3 merged": lambda h1, h2, h3: h1.merge(h2).merge(h3),
    "h3, h2, h1 merged": lambda h1, h2, h3: h3.merge(h2).merge(h1),
    "h1 merged with h2 and h3": lambda h1, h2, h3: h1.merge(h2.merge(h3)),
    "all merged twice": lambda h1, h2, h3: h1.merge(h2).merge(h3).merge(h1).merge(h2).merge(h3),
}


@dataclass(frozen=True)
class CommitPath:
    """Where a worker commits from, and how many round trips between hosts that takes."""

    key: str
    series: str
    replication: str
    on_primary: bool
    round_trips: int

    def network_ms(self, delay_ms: float) -> float:
        """Return how long a commit spends on links that have the given delay in each direction."""
        return 2 * self.round_trips * delay_ms

    def arm(self, delay_ms: float) -> Arm:
        return Arm(
            f"a {delay_ms:g} ms delay" if delay_ms else "no delay",
            series=self.series,
            key=f"{self.key}, {delay_ms:g} ms",
            value=delay_ms,
            min_figure=self.network_ms(delay_ms),
        )


COMMIT_PATHS = (
    CommitPath(
        key="crdt",
        series="in crdt mode",
        replication="crdt",
        on_primary=False,
        round_trips=1,
    ),
    CommitPath(
        key="wait, on the primary's host",
        series="in wait mode on the primary's host",
        replication="wait",
        on_primary=True,
        round_trips=1,
    ),
    CommitPath(
        key="wait, on another host",
        series="in wait mode on another host",
        replication="wait",
        on_primary=False,
        round_trips=2,
    ),
)


def export_state(lab: LabCluster, host: str, job: str) -> PNCounter:
    """Export a job's state from a host's replica and return it as a `PNCounter`.

    The job must not have any compacted or retracted splits.

    Raises CommandError if the export fails, or StateError if the exported file cannot be read.
    """
    file = lab.folder / "state.sqlite"
    export = ("merge-counters", "--export", host, "--job", job, "--file", str(file))
    lab.fab(*export, codes=(0, 1))  # 1 means that the replica is missing splits

    counts_by_split = {}
    with closing(Reader(file)) as reader:
        for _, record in reader.records():
            if isinstance(record, Delta):
                counts_by_split[Dot(record.origin, record.seq)] = delta.unpack(record.packed)
    return PNCounter(counts_by_split)


def partitioned_job(lab: LabCluster, text: str, hosts: Sequence[str], duration: str) -> float:
    """Run a job while isolating each host in turn, and return the job's duration in seconds.

    Each partition lasts for ``duration``, or until the job ends, and the replicas are repaired
    before the next one starts. Correct counts prove nothing unless the replicas diverged, so the
    run is valid only if every isolated replica fell behind.

    Raises FaultMissed if the experiment should be repeated with more input.
    """
    name = lab.start(text)
    lab.await_counts(name)
    unaffected = _isolate_in_turn(lab, name, hosts, duration)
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


def _isolate_in_turn(lab: LabCluster, job: str, hosts: Sequence[str], duration: str) -> list[str]:
    """Isolate one host after another, and return those whose replicas did not fall behind."""
    unaffected = []
    for index, host in enumerate(hosts):
        if index > 0:
            lab.await_status(job, _is_repaired)
            time.sleep(SETTLE_SECONDS)

        lab.inject(f"partition --isolate {host} --for {duration}")
        if not _falls_behind(lab, job, host):
            unaffected.append(host)
    return unaffected


def _is_partitioned(status: Answer) -> bool:
    return any(Trait.CUTS_OFF in fault["traits"] for fault in status["faults"])


def _is_repaired(status: Answer) -> bool:
    return not _is_partitioned(status) and not any(status["job"]["missing"].values())


def _falls_behind(lab: LabCluster, job: str, host: str) -> bool:
    """Return True once an isolated replica is missing splits, or False if it heals before that."""

    def is_behind(status: Answer) -> bool:
        return bool(status["job"]["missing"].get(host))

    status = lab.await_status(job, lambda status: is_behind(status) or not _is_partitioned(status))
    return status is not None and is_behind(status)


@experiment("Lab 5", quantity="number of replicas")
def replicas(lab: LabCluster) -> Arms:
    """Do three replicas slow down a job when there are no faults?"""
    text = lab.text(megabytes=lab.pick(quick=100, full=400), sizes=equal_files(64))
    lab.explain(
        f"Workers count each split once but send its counts to {HOSTS} replicas, which share this "
        f"machine's cores. Storing the counts therefore takes {HOSTS} times as much work, while "
        "the cost of counting stays the same.",
        {"three replicas": ratio(low=1, high=HOSTS)},
    )

    single = Arm("one Redis server", key="one Redis", value=1)
    replicated = Arm("three replicas", value=HOSTS, min_ratio=1)
    return {
        single: lab.timed_job(text, redis={"replication": "single"}),
        replicated: lab.timed_job(text, redis={"replication": "crdt"}),
    }


@experiment("Lab 5", COMMIT_TIME, quantity="delay in each direction (ms)")
def delays(lab: LabCluster) -> Arms:
    """Does a commit take longer if the links between the hosts are slow?"""
    delays_ms = lab.pick(quick=(10, 50), full=(1, 10, 50))  # in each direction

    def predict(medians: Mapping[str, float]) -> dict[str, Expected]:
        predictions = {}
        for path in COMMIT_PATHS:
            undelayed_ms = medians[path.arm(0).key]
            for delay_ms in delays_ms:
                network_ms = path.network_ms(delay_ms)
                longest_ms = network_ms + undelayed_ms + WAKE_UP_MS
                predictions[path.arm(delay_ms).key] = figure(low=network_ms, high=longest_ms)
        return predictions

    lab.explain(
        'In "crdt" mode, a worker writes to all reachable replicas in parallel, so a commit takes '
        'one round trip (twice the delay). In "wait" mode, the primary needs one round trip to '
        "reach a replica, and workers on other hosts need an extra round trip to the primary.",
        predict,
    )

    return [
        {path.arm(ms): partial(_time_commit, lab, path, ms) for ms in (0, *delays_ms)}
        for path in COMMIT_PATHS
    ]


def _time_commit(lab: LabCluster, path: CommitPath, delay_ms: float) -> float:
    """Return how many milliseconds a commit takes if every link has the given delay."""
    lab.cluster(redis={"replication": path.replication})
    host = _find_host(lab, is_primary=path.on_primary)
    if not delay_ms:
        return lab.commit_ms(host)

    with lab.broken(f"partition --groups h1|h2|h3 --delay {delay_ms:g}ms", heal="heal"):
        return lab.commit_ms(host)


def _find_host(lab: LabCluster, *, is_primary: bool) -> str:
    """Return the first host that runs the primary server, or that does not. The default is h1."""
    servers = lab.fab("status")["servers"]
    primaries = [server["host"] for server in servers if server["role"] == "primary"]
    for host in ("h1", "h2", "h3"):
        if (host in primaries) == is_primary:
            return host
    return "h1"


@experiment("Lab 5", RECOUNTED, yes="lower")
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
        Arm("the only server wiped", key="one Redis, emptied"): partial(recounted, "single"),
        Arm("one of three replicas wiped", key="one of three emptied"): partial(recounted, "crdt"),
    }


@experiment("Lab 5", REPAIR_TIME, quantity="missing text (MB)")
def repair(lab: LabCluster) -> Arms:
    """Does read repair take longer if more data is missing?"""
    sizes = lab.pick(quick=(5, 20, 50), full=(5, 50, 500))  # in megabytes, with the baseline first
    files_per_megabyte = 4
    texts = {size: lab.text(size, equal_files(files_per_megabyte * size)) for size in sizes}
    arms = {
        size: Arm(f"{size} MB missing", key=f"{size} MB of text", value=size, min_ratio=1)
        for size in sizes
    }

    @cache
    def jobs_by_size() -> dict[int, str]:
        """Run the jobs when the first arm needs them. All later runs repair the same jobs."""
        return _count_before_h3_joins(lab, texts)

    def time_repair(size: int) -> float:
        job = jobs_by_size()[size]
        lab.conditions.clear()  # the first run has also counted the other arms' text
        lab.add_input_condition(texts[size])
        return _time_repair_of_h3(lab, job)

    lab.explain(
        "Read repair compares the replicas and copies only the missing splits. It has a fixed "
        "cost plus a cost per missing split, so its duration grows at most linearly with the "
        "amount of text.",
        {arms[size].key: ratio(low=1, high=size / sizes[0]) for size in sizes[1:]},
    )
    return {arm: partial(time_repair, size) for size, arm in arms.items()}


def _count_before_h3_joins(lab: LabCluster, texts: Mapping[int, str]) -> dict[int, str]:
    """Run a job for each text, and return the jobs' names under the same keys.

    h3 joins the cluster afterwards, so it can only get their counts from read repair.
    """
    lab.reset()
    lab.cluster(hosts=2, redis=IN_MEMORY, repair=MANUAL_REPAIR)

    jobs = {}
    for size, text in texts.items():
        jobs[size] = lab.new_name()
        lab.fab("start-job", "--input", text, "--name", jobs[size], "--top", "0")

    lab.cluster(hosts=3, redis=IN_MEMORY, repair=MANUAL_REPAIR)
    return jobs


def _time_repair_of_h3(lab: LabCluster, job: str) -> float:
    """Wipe h3's replica, and return how many seconds read repair takes to restore a job on it."""
    lab.fab("wipe-redis", "--host", "h3", "--yes")
    answer = lab.fab("read-repair", "--job", job)

    if answer["copied"]:
        splits = plural(answer["copied"], "split")
        lab.effects.append(f"read-repair: copied {splits}, {format_size(answer['bytes'])}")
    else:
        lab.wrong.append(f"{UNKNOWN}: Read repair found nothing to copy.")

    lab.verify(job)
    return float(answer["seconds"])


@experiment("Lab 5", yes="right", quantity="number of partitions")
def partitions(lab: LabCluster) -> Arms:
    """Are the counts correct if the network is repeatedly partitioned and healed?"""
    text = lab.text(
        megabytes=lab.pick(quick=180, full=360),
        sizes=equal_files(lab.pick(quick=1200, full=2400)),
    )
    lab.explain(
        "During a partition, workers commit to the replicas they can reach, and repair copies "
        "the missing splits afterwards. A replica applies each split only once, even if both "
        "sides counted it."
    )

    def time_job(partition_count: int) -> float:
        # Use few workers and frequent repairs, so that the job outlasts three partitions.
        lab.cluster(slow=True, workers={"per_host": 1}, repair={"interval_seconds": 2})
        hosts = [host_in_rotation(turn) for turn in range(partition_count)]
        return partitioned_job(lab, text, hosts, duration="3s")

    arms = {}
    for count in lab.pick(quick=(0, 2), full=(0, 1, 3)):
        arm = Arm(plural(count, "partition"), key=plural(count, "cut"), value=count)
        arms[arm] = partial(time_job, count)
    return arms


@experiment("Lab 5", WORDS_COUNTED, yes="right")
def merges(lab: LabCluster) -> Arms:
    """Are the counts correct no matter how often or in what order replicas are merged?"""
    text = lab.text(megabytes=lab.pick(quick=100, full=200), sizes=equal_files(64))
    lab.explain(
        "A replica's state is a set of splits with their counts, and a merge is the union of "
        "two sets. A union is commutative, associative and idempotent, so neither order nor "
        "repetition changes the result."
    )

    @lru_cache(maxsize=1)
    def states_in_round(_round_number: int) -> list[PNCounter]:
        """Run one job per round, so that all arms merge the same states."""
        return _diverged_states(lab, text)

    def count_words(merge: Merge, round_numbers: Iterator[int]) -> float:
        lab.cluster(slow=True, redis=NO_COMPACTION)
        lab.add_input_condition(text)  # even if another arm has run this round's job
        states = states_in_round(next(round_numbers))
        word_counts = merge(*states).value()
        return sum(word_counts.values())

    # An arm runs once in each round, so it can tell the round by counting its own runs.
    return {
        Arm(label): partial(count_words, merge, round_numbers=itertools.count())
        for label, merge in (SINGLE_SIDES | FULL_MERGES).items()
    }


def _diverged_states(lab: LabCluster, text: str) -> list[PNCounter]:
    """Run a job with h3 isolated, and return each replica's state during the partition.

    The run is invalid unless the states merge correctly.
    """
    name = lab.start(text)
    lab.inject("partition --isolate h3 --for 10m")
    lab.await_counts(name)
    states = [export_state(lab, host, name) for host in ("h1", "h2", "h3")]

    lab.fab("heal")
    lab.follow(name)

    merged, *other_orders = [merge(*states) for merge in FULL_MERGES.values()]
    if any(other != merged for other in other_orders):
        lab.wrong.append("The result depends on the order of the merges.")

    final_state = export_state(lab, "h1", name)
    has_both_sides = merged <= final_state  # states are ordered by inclusion
    if not has_both_sides:
        lab.wrong.append("The final state is missing counts from one side of the partition.")

    lab.end(name)
    return states


@experiment("Lab 5", yes="right")
def sides(lab: LabCluster) -> Arms:
    """Does a job finish with correct counts if one of three hosts is isolated?"""
    text = lab.long_text()
    lab.explain(
        "A commit needs only one replica, so both sides keep working, and each adopts the "
        "other's splits if the partition lasts long enough. A split has the same ID and counts "
        "wherever it is processed, so nothing is counted twice when the partition heals."
    )

    def time_job(isolated_hosts: Sequence[str], duration: str) -> float:
        lab.cluster(slow=True)
        return partitioned_job(lab, text, isolated_hosts, duration)

    briefly = Arm("one host isolated for 5 s", key="one host cut off for 5 s")
    until_the_end = Arm("one host isolated until the end", key="one cut off until the end")
    return {
        Arm("no partition", key="no cut"): partial(time_job, [], "0s"),
        briefly: partial(time_job, ["h3"], "5s"),
        until_the_end: partial(time_job, ["h3"], "10m"),
    }
