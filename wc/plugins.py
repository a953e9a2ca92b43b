"""The optional parts of the word count, which are loaded when a job or cluster first needs them.

The driver and the worker never import them directly, so a plain job in `crdt` mode runs
without them.
"""

from pkgutil import resolve_name
from typing import Any

PLUGINS = {
    # These open a Replica for a replication mode, given the configuration and a Redis user.
    "wait": "wc.backends.sentinel.sentinel_replica:SentinelReplica",
    "raft": "wc.backends.raft.raft_replica:open_replica",
    # Subclasses of the driver's JobRun and the worker's ClaimOrder.
    "stream run": "wc.stream.stream_run:StreamRun",
    "stream claims": "wc.stream.stream_claims:StreamClaimOrder",
    # What a worker runs instead of counting a split.
    "map-reduce task": "wc.worker.map_reduce_task:Task",
}


def load(name: str) -> Any:
    """Import a plugin and return its class or function."""
    return resolve_name(PLUGINS[name])
