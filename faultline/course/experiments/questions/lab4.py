"""Lab 4: surviving Redis crashes with checkpoints and replicas."""

from __future__ import annotations

import time
from functools import partial
from typing import Any

from faultline.course.experiments.conclusions import UNKNOWN
from faultline.course.experiments.experiment_result import ExperimentResult
from faultline.course.experiments.lab import LabCluster
from faultline.course.experiments.model import Arms, experiment
from faultline.course.experiments.theory import HIGHER, ratio
from faultline_common.wording import plural
from provision.named_inventory import open_inventory
from provision.software import raft

#: Settings for a single Redis server that relies on checkpoints for durability.
SINGLE: dict[str, Any] = {"replication": "single", "durability": "checkpoint"}
FREQUENT_CHECKPOINTS = {**SINGLE, "checkpoint_seconds": 2}
KILL = "kill-redis"
#: How long Redis is killed repeatedly, at most, in a quick and in a full run.
KILLING_SECONDS = 180, 600


def majority() -> dict[str, Any]:
    """Return [redis] settings that require two of the three servers to store each commit.

    Use Raft if its files are installed or named in the default inventory, and Sentinel otherwise.
    """
    redis = open_inventory(None, reaches_hosts=False).redis
    files = {"raft_server": redis.raft_server, "raft_module": redis.raft_module}
    named = {key: path for key, path in files.items() if path}
    if named == files or all(raft.path(name).exists() for name in (raft.SERVER, raft.MODULE)):
        return {"replication": "raft", **named}
    return {"replication": "wait"}


def predates_raft(result: ExperimentResult) -> bool:
    """Return True if a stored result used Sentinel in place of Raft, which is now available."""
    used_sentinel = result.lab == "Lab 4" and "[redis] replication = wait" in result.conditions
    return used_sentinel and majority()["replication"] == "raft"


def _servers(redis: dict[str, Any]) -> str:
    """Describe the servers, so that the reader knows whether the answer is about Raft."""
    if redis["replication"] == "raft":
        return "RedisRaft servers"
    return "servers (with Sentinel instead of Raft, until you run `fab install-raft`)"


def seconds_under_kills(lab: LabCluster, pattern: str, options: str) -> float:
    """Time a job while Redis is killed repeatedly, with ``options`` such as `--every 4`.

    If the job outlasts the kills, the run does not show that it can finish in spite of them.
    """
    limit = lab.pick(*KILLING_SECONDS) * lab.scale
    seconds = lab.seconds(pattern, faults=[f"{KILL} {options} --for {limit}"], heal=f"{KILL} --off")
    if seconds > limit and not lab.wrong:
        lab.wrong.append(f"{UNKNOWN}: The job was still running after {limit} s of kills.")
    return seconds


@experiment("Lab 4", yes="right")
def redis_crash(lab: LabCluster) -> Arms:
    """Does a job finish if its only Redis server crashes, even while files are being queued?"""
    text = lab.long_text()
    many = lab.text(lab.pick(20, 40), (1,) * lab.pick(20_000, 40_000))
    lab.explain(
        "Redis restarts from its last checkpoint, which is a consistent snapshot of the queue "
        "and the counts. The driver keeps the list of files on disk and requeues every split "
        "that is missing from the checkpoint."
    )
    job = partial(lab.timed_job, slow=True, redis=FREQUENT_CHECKPOINTS)
    return [
        {"no crash": job(text), "one crash": job(text, faults=[KILL])},
        {
            "many files, no crash": job(many),
            "many files, a crash at once": job(many, faults=[KILL]),
        },
    ]


@experiment("Lab 4", "seconds until the result is read", yes="right")
def before_reading(lab: LabCluster) -> Arms:
    """Is the result complete if Redis crashes just before it is read?"""
    text = lab.text(lab.pick(20, 100))
    lab.explain(
        "A crash rolls Redis back to its last checkpoint, and loses the counts added since then. "
        "The driver notices the loss, and restores the counts from the result that it saved on "
        "disk, or requeues the splits if it has not saved the result yet."
    )

    def read(*faults: str) -> float:
        lab.cluster(redis=FREQUENT_CHECKPOINTS)
        name = lab.new_name()
        lab.fab("start-job", "--input", text, "--name", name, "--top", "0")
        for fault in faults:
            lab.fab(*fault.split())
        began = time.monotonic()
        lab.await_end(name)  # wait for the lost splits to come back
        seconds = time.monotonic() - began
        if faults:
            job = lab.fab("status", "--job", name)["job"]
            restored = sum(row["splits"] for row in job["repairs"] if row["process"] == "restore")
            recounted = job["losses"]["recounted"]
            lab.effects.append(
                f"{KILL}: {plural(restored + recounted, 'split')} rolled back after the job "
                f"finished ({restored:,} restored, {recounted:,} recounted)"
            )
        lab.end(name)
        return seconds

    return {"no crash": read, "a crash": partial(read, KILL)}


@experiment("Lab 4")
def checkpoints(lab: LabCluster) -> Arms:
    """Does a job take longer with more frequent checkpoints?"""
    text = lab.text(lab.pick(60, 400), (1,) * 64)
    settings: dict[str, dict[str, Any]] = {"none": {"durability": "none"}}
    for seconds in lab.pick((1,), (60, 10, 5, 1)):
        settings[f"every {seconds:g} s"] = {"checkpoint_seconds": seconds}
    settings["a log of each write"] = {"durability": "aof"}
    lab.explain(
        "Redis writes checkpoints in the background, so each one costs only a fork and some CPU "
        "time, and a short job may finish before any is due. An append-only file adds a write to "
        "each commit, but the commit does not wait for the disk.",
        dict.fromkeys(list(settings)[1:], ratio(1, None)),
    )
    return {label: lab.timed_job(text, redis=SINGLE | redis) for label, redis in settings.items()}


@experiment("Lab 4", yes="right")
def kills(lab: LabCluster) -> Arms:
    """Does a job finish if Redis is killed every few seconds?"""
    texts = {"small files": lab.long_text()}
    if not lab.quick:
        texts["large files"] = lab.text(500, (1,) * 300)
    lab.explain(
        "Killing Redis rolls both the queue and the counts back to the last checkpoint, and the "
        "lost splits are recounted. The job therefore makes progress whenever a checkpoint "
        "completes between two kills."
    )
    # Between two kills, Redis needs time to restart, accept some commits and save them.
    redis = SINGLE | {"checkpoint_seconds": 1}
    intervals = lab.pick((4,), (8, 4))

    def count(pattern: str, interval: int) -> float:
        lab.cluster(slow=True, redis=redis)
        return seconds_under_kills(lab, pattern, f"--every {interval}")

    groups = []
    for name, text in texts.items():
        arms = {name: lab.timed_job(text, slow=True, redis=redis)}
        for interval in intervals:
            arms[f"{name}, every {interval} s"] = partial(count, text, interval)
        groups.append(arms)
    return groups


@experiment("Lab 4")
def failure_sizes(lab: LabCluster) -> Arms:
    """Does a Redis crash make a job take longer, whether its files are small or large?"""
    sizes = {"small files": (1,) * 800, "large files": (1,) * 8}
    texts = {name: lab.text(lab.pick(120, 240), files) for name, files in sizes.items()}
    lab.explain(
        "A crash costs the time that Redis takes to restart, and the time to recount the splits "
        "that were committed since the last checkpoint. Large files are divided into splits, so "
        "the lost work depends on the age of the checkpoint rather than on the file size.",
        {f"{name}, one crash": HIGHER for name in texts},
    )

    def count(pattern: str, *faults: str) -> float:
        lab.cluster(slow=True, redis=FREQUENT_CHECKPOINTS)
        return float(lab.job(pattern, faults=faults, under_way=True)["seconds"])

    crashes = {"no crash": (), "one crash": (KILL,)}
    return [
        {f"{name}, {label}": partial(count, text, *faults) for label, faults in crashes.items()}
        for name, text in texts.items()
    ]


@experiment("Lab 4")
def synchronous(lab: LabCluster) -> Arms:
    """Does a job take longer if each commit must reach two of three servers?"""
    size = lab.pick(50, 200)
    texts = {"large files": lab.text(size, (1,) * 8), "small files": lab.text(size, (1,) * 800)}
    three = majority()
    servers = {"one server": {"replication": "single"}, f"three ({three['replication']})": three}
    _, of_three = servers
    lab.explain(
        f"Each commit is stored by three {_servers(three)} that share this machine's cores, and "
        "the worker waits for two of them to acknowledge it. Small files need more commits for the "
        "same amount of text, so the workers wait more often.",
        {f"large files, {of_three}": ratio(1, None), f"small files, {of_three}": HIGHER},
    )
    return [
        {f"{name}, {label}": lab.timed_job(text, redis=redis) for label, redis in servers.items()}
        for name, text in texts.items()
    ]


@experiment("Lab 4", yes="right")
def servers_killed(lab: LabCluster) -> Arms:
    """Does a job finish if one or two of its three Redis servers are killed, or a random one is
    killed every few seconds?
    """
    text, three = lab.long_text(), majority()
    lab.explain(
        f"Two of the three {_servers(three)} form a majority and can elect a new leader, but if "
        "only one is left, commits wait for another server to restart. Any commit that was not "
        "stored is repeated."
    )

    def count(*faults: str) -> float:
        lab.cluster(slow=True, redis=three)
        return lab.seconds(text, faults=faults, heal=f"{KILL} --off")

    def count_under_random_kills() -> float:
        lab.cluster(slow=True, redis=three)
        return seconds_under_kills(lab, text, "--random --every 5")

    return {
        "none": count,
        "the primary": partial(count, f"{KILL} --primary"),
        "two": partial(count, f"{KILL} --host h1", f"{KILL} --host h2"),
        "one every 5 s": count_under_random_kills,
    }
