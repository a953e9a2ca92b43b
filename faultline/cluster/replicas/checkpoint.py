"""`fab checkpoint`: make each Redis server save its data to disk."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, TypedDict

from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.formats import format_checkpoint
from faultline_common.reporting.result import Result, reasons
from provision.inventory.schema import Host, Inventory
from wc.requests.replica_requests import TakeCheckpoint

#: What a manual checkpoint achieves under each durability setting.
MEANING = {
    "none": "Even with durability = none, Redis will restart from this checkpoint if killed.",
    "checkpoint": "If Redis is killed now, it will restart from this checkpoint.",
    "aof": "With durability = aof, this checkpoint (redis/dump.rdb) is only a backup. If Redis is"
    " killed, it will restart from its append-only file.",
}


class Checkpoints(TypedDict):
    """The result of saving Redis's data to disk."""

    #: The checkpoint of each host that saved one. Each has `host`, `at` (its start as a Unix time),
    #: `seconds_ago`, `milliseconds` (its duration), `fork_milliseconds` (how long Redis was
    #: blocked) and `bytes` (the file's size, or 0 if unknown).
    checkpoints: dict[str, dict[str, Any]]
    #: The error for each host that did not save a checkpoint.
    failed: dict[str, str]
    #: A message that says what the checkpoint protects, given the cluster's `durability`.
    meaning: str


def checkpoint(inventory: Inventory, hosts: Sequence[Host]) -> Result[Checkpoints]:
    if inventory.redis.durability not in MEANING:
        raise UsageError(
            f'A cluster with replication = "{inventory.redis.replication}" needs no checkpoints.'
            " Every write is logged on a majority of the nodes before it is acknowledged."
        )
    with JobHosts(inventory) as cluster:
        answers = cluster.call_each(hosts, TakeCheckpoint())
    taken, failed = {}, {}
    for name, answer in answers.items():
        if isinstance(answer, HostError):
            failed[name] = answer.reason
        elif answer["error"]:
            failed[name] = answer["error"]
        else:
            taken[name] = {key: value for key, value in answer.items() if key != "error"}
    meaning = MEANING[inventory.redis.durability]
    lines = [f"{name}: checkpoint saved ({format_checkpoint(one)})" for name, one in taken.items()]
    lines += [f"{name}: checkpoint failed: {reason}" for name, reason in failed.items()]
    if taken:
        lines.append(meaning)
    result = Checkpoints(checkpoints=taken, failed=failed, meaning=meaning)
    return Result(result, lines, reasons(failed))
