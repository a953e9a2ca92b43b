"""Raft mode's function library must use only deterministic commands that RedisRaft supports."""

from __future__ import annotations

import re

import pytest

from tests.wc.support.cluster import Cluster
from wc.backends.redis.functions import SORTED_SETS, STREAMS, Library

pytestmark = pytest.mark.cluster

#: Commands that RedisRaft rejects. It also rejects any that Redis marks as nondeterministic.
UNSUPPORTED = {"SELECT", "SAVE", "BGSAVE", "TIME", "WATCH", "SYNC", "PSYNC", "REPLICAOF", "DEBUG"}


def calls(library: Library) -> set[str]:
    """Return the Redis commands that a library calls."""
    found = set(re.findall(r"redis\.p?call\('(\w+)'", library.source))
    found |= set(re.findall(r"with_all\('(\w+)'", library.source))

    # The patterns above find only literal command names. Check that with_all is the only function
    # that takes a command name from a variable.
    assert re.findall(r"redis\.p?call\(([^'].*)", library.source) == [
        "command, key, unpack(batch))"
    ]
    return found


def unsupported_calls(cluster: Cluster, library: Library) -> set[str]:
    client, names = cluster.client("h1"), sorted(calls(library))
    client.set_response_callback("COMMAND", lambda rows: rows)
    rows = client.execute_command("COMMAND", "INFO", *names)
    tips = {name: row[7] for name, row in zip(names, rows, strict=True)}
    nondeterministic = {name for name in names if b"nondeterministic_output" in tips[name]}
    return (
        nondeterministic
        | (set(names) & UNSUPPORTED)
        | {name for name in names if name.startswith("X")}
    )


def test_the_raft_library_calls_no_unsupported_commands(one_host: Cluster) -> None:
    assert unsupported_calls(one_host, SORTED_SETS) == set()
    assert {"TIME", "XADD", "XREADGROUP", "XPENDING"} <= unsupported_calls(one_host, STREAMS)
    for word in ("math.random", "os.", "io."):
        assert word not in SORTED_SETS.source
