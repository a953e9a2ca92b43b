"""`fab checkpoint`: make each Redis server save its data to disk."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import TypedDict, cast

from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.formats import format_checkpoint, format_list
from faultline_common.reporting.result import Result, reasons
from provision.inventory.schema import Host, Inventory
from wc.requests.replica_requests import CheckpointReply, TakeCheckpoint

#: What a manual checkpoint achieves under each durability setting.
MEANING = {
    "none": "Even with durability = none, {redis} will restart from this checkpoint if killed.",
    "checkpoint": "If {redis} is killed now, it will restart from this checkpoint.",
    "aof": "With durability = aof, this checkpoint (redis/dump.rdb) is only a backup. If {redis} is"
    " killed, it will restart from its append-only file.",
}


class SavedCheckpoint(TypedDict):
    """A checkpoint that one host's Redis has saved."""

    #: The name of the host.
    host: str
    #: When the checkpoint started, as a Unix time.
    at: float
    #: How long the checkpoint took, in milliseconds.
    milliseconds: float
    #: How long Redis was blocked, in milliseconds.
    fork_milliseconds: float
    #: The size of the file in bytes, or 0 if it is unknown.
    bytes: int
    #: The age of the checkpoint in seconds.
    seconds_ago: float


class Checkpoints(TypedDict):
    """The result of saving Redis's data to disk."""

    #: The checkpoint of each host that saved one.
    checkpoints: dict[str, SavedCheckpoint]
    #: The error for each host that did not save a checkpoint.
    failed: dict[str, str]
    #: A message that says what the checkpoint protects, given the cluster's `durability`.
    meaning: str


def checkpoint(inventory: Inventory, hosts: Sequence[Host]) -> Result[Checkpoints]:
    """Save a checkpoint on each of the hosts. The command fails if any of them cannot."""
    has_checkpoints = inventory.redis.durability in MEANING  # false only for Raft, which has a log
    if not has_checkpoints:
        raise UsageError(
            f'A cluster with replication = "{inventory.redis.replication}" needs no checkpoints.'
            " Every write is logged on a majority of the nodes before it is acknowledged."
        )

    saved = {}
    failed = {}
    with JobHosts(inventory) as cluster:
        for host, reply in cluster.call_each(hosts, TakeCheckpoint()).items():
            if isinstance(reply, HostError):
                failed[host] = reply.reason
            elif error := reply["error"]:
                failed[host] = cluster.explain_failure(inventory.host(host), error)
            else:
                saved[host] = _without_error(reply)

    answer = Checkpoints(checkpoints=saved, failed=failed, meaning=meaning(inventory, saved))
    return Result(answer, _lines(answer), failed=reasons(failed))


def meaning(inventory: Inventory, saved_on: Collection[str]) -> str:
    """Say what a checkpoint protects, given the hosts that have saved it."""
    if not saved_on:
        return "No checkpoint was saved."

    is_everywhere = all(host.name in saved_on for host in inventory.replicas)
    redis = "Redis" if is_everywhere else f"Redis on {format_list(saved_on)}"
    return MEANING[inventory.redis.durability].format(redis=redis)


def _without_error(reply: CheckpointReply) -> SavedCheckpoint:
    return cast(SavedCheckpoint, {key: value for key, value in reply.items() if key != "error"})


def _lines(answer: Checkpoints) -> list[str]:
    lines = []
    for host, saved in answer["checkpoints"].items():
        lines.append(f"{host}: checkpoint saved ({format_checkpoint(saved)})")
    for host, reason in answer["failed"].items():
        lines.append(f"{host}: checkpoint failed: {reason}")
    return [*lines, answer["meaning"]]
