"""Lab 4: a Redis that crashes, with checkpoints and with replicas."""

from __future__ import annotations

import time
from functools import partial
from typing import Any

from faultline.experiments.lab import LabCluster
from faultline.experiments.model import Arms, experiment
from faultline.experiments.theory import HIGHER, ratio
from provision.named_inventory import open_inventory
from provision.reporting.formats import plural

#: One Redis, which saves a checkpoint every two seconds.
SINGLE: dict[str, Any] = {"replication": "single", "durability": "checkpoint"}
FREQUENT_CHECKPOINTS = {**SINGLE, "checkpoint_seconds": 2}
KILL = "kill-redis"


def majority() -> dict[str, Any]:
    """Return the [redis] settings with which a majority of three servers must have each commit.

    That is by Raft if the default inventory names its files (docs/replication.md), else by waiting
    for replicas.
    """
    redis = open_inventory(None, reaches_hosts=False).redis
    if not (redis.raft_server and redis.raft_module):
        return {"replication": "wait"}
    files = {"raft_server": redis.raft_server, "raft_module": redis.raft_module}
    return {"replication": "raft", **files}


@experiment("Lab 4", yes="right")
def redis_crash(lab: LabCluster) -> Arms:
    """Does a job come to its end if the only Redis crashes, also while files are still added?"""
    text = lab.long_text()
    many = lab.text(lab.pick(20, 40), (1,) * int(lab.pick(20_000, 40_000)))
    lab.explain(
        "Redis returns with its last checkpoint, in which queue and counts are of the same "
        "moment. The driver has the list of all files on disk, and queues again each split that"
        " is neither counted nor queued there."
    )

    def count(pattern: str, *faults: str) -> float:
        lab.cluster(slow=True, redis=FREQUENT_CHECKPOINTS)
        return lab.seconds(pattern, faults=faults)

    return [
        {"no crash": partial(count, text), "one crash": partial(count, text, KILL)},
        {
            "many files, no crash": partial(count, many),
            "many files, a crash at once": partial(count, many, KILL),
        },
    ]


@experiment("Lab 4", "seconds until the result is read", yes="right")
def before_reading(lab: LabCluster) -> Arms:
    """Is the result complete if Redis crashes after the last count, before the result is read?"""
    text = lab.text(lab.pick(20, 100))
    lab.explain(
        "A crash loses the counts since the last checkpoint, and with them the record that "
        "their splits are counted. The driver also watches jobs that have ended, and has these "
        "splits counted again."
    )

    def read(*faults: str) -> float:
        lab.cluster(redis=FREQUENT_CHECKPOINTS)
        name = lab.new_name()
        lab.fab("start-job", "--input", text, "--name", name, "--top", "0")
        for fault in faults:
            lab.fab(*fault.split())
        began = time.monotonic()
        lab.await_end(name)  # what was lost is counted again
        seconds = time.monotonic() - began
        if faults:
            again = lab.fab("status", "--job", name)["job"]["losses"]["recounted"]
            lab.effects.append(f"{KILL}: all was counted, {plural(again, 'split')} again")
        lab.end(name)
        return seconds

    return {"no crash": read, "a crash": partial(read, KILL)}


@experiment("Lab 4")
def checkpoints(lab: LabCluster) -> Arms:
    """Does a job take longer with more frequent checkpoints?"""
    text = lab.text(lab.pick(60, 400), (1,) * 64)

    def count(**redis: Any) -> float:
        lab.cluster(redis={"replication": "single", **redis})
        return lab.seconds(text)

    arms = {"none": partial(count, durability="none")}
    for seconds in lab.choose((1,), (60, 10, 5, 1)):
        arms[f"every {seconds:g} s"] = partial(
            count, durability="checkpoint", checkpoint_seconds=int(seconds)
        )
    arms["a log of each write"] = partial(count, durability="aof")
    lab.explain(
        "A forked process writes a checkpoint while Redis goes on, so a job pays only for the "
        "fork and that process' share of the cores, and nothing if the job ends first. A log "
        "adds a write to each commit, but nobody waits for the disk.",
        dict.fromkeys(list(arms)[1:], ratio(1, None)),
    )
    return arms


@experiment("Lab 4", yes="right")
def kills(lab: LabCluster) -> Arms:
    """Does a job end if Redis is killed every few seconds?"""
    texts = {"small files": lab.long_text()}
    if not lab.quick:
        texts["large files"] = lab.text(500, (1,) * 300)
    lab.explain(
        "A kill takes queue and counts back to the last checkpoint together, and the lost "
        "splits are counted again. So the job advances whenever a checkpoint is completed "
        "between two kills."
    )

    def count(pattern: str, *faults: str) -> float:
        lab.cluster(slow=True, redis=FREQUENT_CHECKPOINTS)
        return lab.seconds(pattern, faults=faults, heal=f"{KILL} --off" if faults else "")

    every = {
        f", every {seconds:g} s": f"{KILL} --every {seconds:g} --for 10m"
        for seconds in lab.choose((2,), (8, 4))
    }
    return [
        {name: partial(count, text)}
        | {f"{name}{label}": partial(count, text, fault) for label, fault in every.items()}
        for name, text in texts.items()
    ]


@experiment("Lab 4")
def synchronous(lab: LabCluster) -> Arms:
    """Does a job take longer if a majority of three servers must have each commit?"""
    size = lab.pick(50, 200)
    texts = {"large files": lab.text(size, (1,) * 8), "small files": lab.text(size, (1,) * 800)}

    three = majority()

    def count(pattern: str, redis: dict[str, Any]) -> float:
        lab.cluster(redis=redis)
        return lab.seconds(pattern)

    servers = {"one server": {"replication": "single"}, f"three ({three['replication']})": three}
    _, of_three = servers
    lab.explain(
        "Three servers on this machine's cores store each commit, and its worker waits until "
        "two have it. The same text in small files needs more commits, and so more of these "
        "waits.",
        {f"large files, {of_three}": ratio(1, None), f"small files, {of_three}": HIGHER},
    )
    return [
        {f"{name}, {label}": partial(count, text, redis) for label, redis in servers.items()}
        for name, text in texts.items()
    ]


@experiment("Lab 4", yes="right")
def servers_killed(lab: LabCluster) -> Arms:
    """Does a job end if one of three such servers is killed, or two, or a random one every few
    seconds?"""
    text = lab.long_text()
    lab.explain(
        "Two of three servers are a majority, which can choose a new primary; without one, "
        "commits wait until a killed server is back. Splits whose commits are lost meanwhile "
        "are counted again."
    )

    def count(*faults: str) -> float:
        lab.cluster(slow=True, redis=majority())
        return lab.seconds(text, faults=faults, heal=f"{KILL} --off")

    return {
        "none": count,
        "the primary": partial(count, f"{KILL} --primary"),
        "two": partial(count, f"{KILL} --host h1", f"{KILL} --host h2"),
        "one every 5 s": partial(count, f"{KILL} --random --every 5 --for 10m"),
    }
