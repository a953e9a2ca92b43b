"""Lab 4: surviving Redis crashes with checkpoints and replicas."""

from __future__ import annotations

import time
from functools import partial

from faultline.course.experiments.arm import Arm
from faultline.course.experiments.experiment_result import UNKNOWN, ExperimentResult
from faultline.course.experiments.lab import LabCluster, Table, equal_files
from faultline.course.experiments.metric import Metric
from faultline.course.experiments.model import Arms, Measure, experiment
from faultline.course.experiments.theory import HIGHER, ratio
from faultline_common.wording import plural
from provision.clusters.named_inventory import open_inventory
from provision.software import raft

#: Settings for a single Redis server that relies on checkpoints for durability.
SINGLE_SERVER: Table = {"replication": "single", "durability": "checkpoint"}
FREQUENT_CHECKPOINTS = {**SINGLE_SERVER, "checkpoint_seconds": 2}
KILL = "kill-redis"
#: How long Redis is killed repeatedly, at most, in a quick and in a full run.
QUICK_KILLING_SECONDS = 180
FULL_KILLING_SECONDS = 600
#: A job must last for this many intervals between kills or checkpoints to show their effect.
MIN_INTERVALS = 1.25
SECONDS_PER_MINUTE = 60
TIME_TO_READ = Metric("the wait for the result", "s", key="seconds until the result is read")


def majority_settings() -> Table:
    """Return [redis] settings that require two of the three servers to store each commit.

    Use Raft if its files are installed or named in the default inventory, and Sentinel otherwise.
    """
    redis = open_inventory(None, reaches_hosts=False).redis
    files = {"raft_server": redis.raft_server, "raft_module": redis.raft_module}
    named_files = {setting: path for setting, path in files.items() if path}

    are_both_named = len(named_files) == len(files)
    if are_both_named or _is_raft_installed():
        return {"replication": "raft", **named_files}
    return {"replication": "wait"}


def _is_raft_installed() -> bool:
    return raft.path(raft.SERVER).exists() and raft.path(raft.MODULE).exists()


def predates_raft(result: ExperimentResult) -> bool:
    """Return True if a stored result used Sentinel in place of Raft, which is now available."""
    used_sentinel = result.lab == "Lab 4" and "[redis] replication = wait" in result.conditions
    return used_sentinel and majority_settings()["replication"] == "raft"


def _describe_servers(redis: Table) -> str:
    """Describe the servers, so that the reader knows whether the answer is about Raft."""
    if redis["replication"] == "raft":
        return "RedisRaft servers"
    return "servers (with Sentinel instead of Raft, until you run `fab install-raft`)"


def seconds_under_kills(lab: LabCluster, pattern: str, interval: int, options: str = "") -> float:
    """Time a job while Redis is killed every ``interval`` seconds, with any further ``options``.

    If the job outlasts the kills, or ends before the second one, the run does not show that it can
    finish in spite of them.
    """
    limit = lab.pick(quick=QUICK_KILLING_SECONDS, full=FULL_KILLING_SECONDS) * lab.scale
    repeated_kills = f"{KILL} --every {interval} --for {limit} {options}"
    seconds = lab.seconds(pattern, faults=[repeated_kills], heal=f"{KILL} --off")

    if seconds > limit and not lab.wrong:
        lab.wrong.append(f"{UNKNOWN}: The job was still running after {limit} s of kills.")
    if seconds < MIN_INTERVALS * interval and not lab.wrong:
        lab.missed(KILL, "The job was too short for Redis to be killed repeatedly.")
    return seconds


def kills_arm(interval: int, *, key: str = "", series: str = "") -> Arm:
    """Return the arm of `kills` in which Redis is killed every ``interval`` seconds."""
    return Arm(
        f"Redis killed every {interval} s",
        series=series,
        key=key,
        value=SECONDS_PER_MINUTE / interval,
        min_ratio=1,
    )


def crash_arms(files: str) -> tuple[Arm, Arm]:
    """Return the arms of `failure_sizes` without and with a crash, for "small files" and so on."""
    series = f"on {files}"
    return (
        Arm("no crash", series=series, key=f"{files}, no crash"),
        Arm("one crash", series=series, key=f"{files}, one crash", min_ratio=1),
    )


def _time_with_repeated_kills(
    lab: LabCluster, text: str, redis: Table, interval: int, options: str = ""
) -> float:
    """Time a job on a cluster with the given [redis] settings. See `seconds_under_kills`."""
    lab.cluster(slow=True, redis=redis)
    return seconds_under_kills(lab, text, interval, options)


@experiment("Lab 4", yes="right")
def redis_crash(lab: LabCluster) -> Arms:
    """Does a job finish if its only Redis server crashes, even while files are being queued?"""
    text = lab.long_text()
    many_files = lab.text(
        megabytes=lab.pick(quick=20, full=40),
        sizes=equal_files(lab.pick(quick=20_000, full=40_000)),
    )
    lab.explain(
        "Redis restarts from its last checkpoint, which is a consistent snapshot of the queue "
        "and the counts. The driver keeps the list of files on disk and requeues every split "
        "that is missing from the checkpoint."
    )

    job = partial(lab.timed_job, slow=True, redis=FREQUENT_CHECKPOINTS)
    on_many = "on many tiny files"
    no_early_crash = Arm("no crash", series=on_many, key="many files, no crash")
    early_crash = Arm(
        "an early crash", series=on_many, key="many files, a crash at once", min_ratio=1
    )
    return [
        {Arm("no crash"): job(text), Arm("one crash", min_ratio=1): job(text, faults=[KILL])},
        {no_early_crash: job(many_files), early_crash: job(many_files, faults=[KILL])},
    ]


@experiment("Lab 4", TIME_TO_READ, yes="right")
def before_reading(lab: LabCluster) -> Arms:
    """Is the result complete if Redis crashes just before it is read?"""
    text = lab.text(megabytes=lab.pick(quick=20, full=100))
    lab.explain(
        "A crash rolls Redis back to its last checkpoint, and loses the counts added since then. "
        "The driver notices the loss, and restores the counts from the result that it saved on "
        "disk, or requeues the splits if it has not saved the result yet."
    )

    crashed = Arm("one crash", key="a crash", min_ratio=1)
    return {
        Arm("no crash"): partial(_time_until_readable, lab, text, crash=False),
        crashed: partial(_time_until_readable, lab, text, crash=True),
    }


def _time_until_readable(lab: LabCluster, text: str, *, crash: bool) -> float:
    """Finish a job, kill Redis if ``crash`` is set, and time the wait for a complete result."""
    lab.cluster(redis=FREQUENT_CHECKPOINTS)
    name = lab.new_name()
    lab.fab("start-job", "--input", text, "--name", name, "--top", "0")
    if crash:
        lab.fab(KILL)

    began = time.monotonic()
    lab.await_end(name)  # wait for the lost splits to come back
    seconds = time.monotonic() - began

    if crash:
        lab.effects.append(_describe_rollback(lab, name))
    lab.end(name)
    return seconds


def _describe_rollback(lab: LabCluster, name: str) -> str:
    """Say how many splits a finished job lost in a crash, and how it got them back."""
    job = lab.fab("status", "--job", name)["job"]
    restored = sum(repair["splits"] for repair in job["repairs"] if repair["process"] == "restore")
    recounted = job["losses"]["recounted"]
    return (
        f"{KILL}: {plural(restored + recounted, 'split')} rolled back after the job "
        f"finished ({restored:,} restored, {recounted:,} recounted)"
    )


@experiment("Lab 4", quantity="checkpoints per minute")
def checkpoints(lab: LabCluster) -> Arms:
    """Does a job take longer with more frequent checkpoints?"""
    text = lab.long_text()
    intervals = lab.pick(quick=(5, 1), full=(60, 10, 5, 1))

    def time_job(redis: Table) -> float:
        measure = lab.timed_job(text, slow=True, redis=SINGLE_SERVER | redis)
        seconds = measure()
        if seconds < MIN_INTERVALS * min(intervals):
            lab.missed("checkpoint", "The job was too short for any checkpoint to affect it.")
        return seconds

    baseline = Arm("no checkpoints", key="none", value=0)
    settings: dict[Arm, Table] = {baseline: {"durability": "none"}}
    for seconds in intervals:
        every = f"every {seconds:g} s"
        per_minute = SECONDS_PER_MINUTE / seconds
        arm = Arm(f"a checkpoint {every}", key=every, value=per_minute, min_ratio=1)
        settings[arm] = {"checkpoint_seconds": seconds}

    append_only = Arm("an append-only file", key="a log of each write", min_ratio=1)
    settings[append_only] = {"durability": "aof"}

    lab.explain(
        "Redis writes checkpoints in the background, so each one costs only a fork and some CPU "
        "time, and an interval that is longer than the job costs nothing. An append-only file adds "
        "a write to each commit, but the commit does not wait for the disk.",
        {arm.key: ratio(low=1, high=None) for arm in settings if arm != baseline},
    )
    return {arm: partial(time_job, redis) for arm, redis in settings.items()}


@experiment("Lab 4", yes="right", quantity="kills per minute")
def kills(lab: LabCluster) -> Arms:
    """Does a job finish if Redis is killed every few seconds?"""
    texts = {"small files": lab.long_text()}
    if not lab.quick:
        texts["large files"] = lab.text(megabytes=500, sizes=equal_files(300))

    lab.explain(
        "Killing Redis rolls both the queue and the counts back to the last checkpoint, and the "
        "lost splits are recounted. The job therefore makes progress whenever a checkpoint "
        "completes between two kills."
    )

    # Between two kills, Redis needs time to restart, accept some commits and save them.
    redis = SINGLE_SERVER | {"checkpoint_seconds": 1}
    intervals = lab.pick(quick=(4,), full=(8, 4))

    def arms_for(name: str, text: str) -> dict[Arm, Measure]:
        series = f"on {name}"
        baseline = Arm("no kills", series=series, key=name, value=0)

        arms = {baseline: lab.timed_job(text, slow=True, redis=redis)}
        for interval in intervals:
            arm = kills_arm(interval, key=f"{name}, every {interval} s", series=series)
            arms[arm] = partial(_time_with_repeated_kills, lab, text, redis, interval)
        return arms

    return [arms_for(name, text) for name, text in texts.items()]


@experiment("Lab 4")
def failure_sizes(lab: LabCluster) -> Arms:
    """Does a Redis crash make a job take longer, whether its files are small or large?"""
    megabytes = lab.pick(quick=120, full=240)
    texts = {
        "small files": lab.text(megabytes, equal_files(800)),
        "large files": lab.text(megabytes, equal_files(8)),
    }
    lab.explain(
        "A crash costs the time that Redis takes to restart, and the time to recount the splits "
        "that were committed since the last checkpoint. Large files are divided into splits, so "
        "the lost work depends on the age of the checkpoint rather than on the file size.",
        {f"{name}, one crash": HIGHER for name in texts},
    )

    def time_job(pattern: str, *faults: str) -> float:
        lab.cluster(slow=True, redis=FREQUENT_CHECKPOINTS)
        answer = lab.job(pattern, faults=faults, under_way=True)
        return float(answer["seconds"])

    groups = []
    for name, text in texts.items():
        no_crash, one_crash = crash_arms(name)
        groups.append({no_crash: partial(time_job, text), one_crash: partial(time_job, text, KILL)})
    return groups


@experiment("Lab 4")
def synchronous(lab: LabCluster) -> Arms:
    """Does a job take longer if each commit must reach two of three servers?"""
    megabytes = lab.pick(quick=50, full=200)
    texts = {
        "large files": lab.text(megabytes, equal_files(8)),
        "small files": lab.text(megabytes, equal_files(800)),
    }
    majority = majority_settings()
    three_servers = f"three ({majority['replication']})"
    label = "three Raft servers" if majority["replication"] == "raft" else "three servers"

    lab.explain(
        f"Each commit is stored by three {_describe_servers(majority)} that share this machine's "
        "cores, and the worker waits for two of them to acknowledge it. Small files need more "
        "commits for the same amount of text, so the workers wait more often.",
        {
            f"large files, {three_servers}": ratio(low=1, high=None),
            f"small files, {three_servers}": HIGHER,
        },
    )

    def arms_for(name: str, text: str) -> dict[Arm, Measure]:
        series = f"on {name}"
        single = Arm("one server", series=series, key=f"{name}, one server")
        replicated = Arm(label, series=series, key=f"{name}, {three_servers}", min_ratio=1)
        return {
            single: lab.timed_job(text, redis={"replication": "single"}),
            replicated: lab.timed_job(text, redis=majority),
        }

    return [arms_for(name, text) for name, text in texts.items()]


@experiment("Lab 4", yes="right")
def servers_killed(lab: LabCluster) -> Arms:
    """Does a job finish if one or two of its three Redis servers are killed, or a random one is
    killed every few seconds?
    """
    text = lab.long_text()
    majority = majority_settings()
    lab.explain(
        f"Two of the three {_describe_servers(majority)} form a majority and can elect a new "
        "leader, but if only one is left, commits wait for another server to restart. Any commit "
        "that was not stored is repeated."
    )

    def time_job(faults: list[str]) -> float:
        lab.cluster(slow=True, redis=majority)
        return lab.seconds(text, faults=faults, heal=f"{KILL} --off")

    primary_killed = Arm("the primary killed", key="the primary", min_ratio=1)
    two_killed = Arm("two servers killed", key="two", min_ratio=1)
    often_killed = Arm("one server killed every 5 s", key="one every 5 s", min_ratio=1)
    return {
        Arm("no server killed", key="none"): partial(time_job, faults=[]),
        primary_killed: partial(time_job, faults=[f"{KILL} --primary"]),
        two_killed: partial(time_job, faults=[f"{KILL} --host h1", f"{KILL} --host h2"]),
        often_killed: partial(
            _time_with_repeated_kills, lab, text, majority, interval=5, options="--random"
        ),
    }
