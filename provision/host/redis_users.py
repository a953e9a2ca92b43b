"""The commands that each Redis user is allowed to run, used to generate `users.acl`.

- `admin` is for provisioning and for anyone with root access to a host.
- `worker` can claim, read and commit splits.
- `driver` can also fill queues, publish results, remove jobs and load the function library.
- `reader` can only read published results. It is meant for users and their programs.
- `peer` is for traffic between servers.

Workers and drivers can only access job keys, and cannot flush, configure or shut down a server.
"""

from __future__ import annotations

USERS = ("admin", "driver", "worker", "reader", "peer")
#: The Redis users that faultline's own programs log in as.
PROGRAMS = ("driver", "worker")
#: The Redis users as which one host logs in to another.
BETWEEN_HOSTS = (*PROGRAMS, "peer")

# Redis applies the caller's ACL inside functions, so this includes the commands they use.
WORKER = """
    ping hello auth client|setinfo fcall fcall_ro time get smembers
    xreadgroup xread xrange xack xdel xpending xclaim
    hget hmget hgetall hkeys hset hsetnx hdel hincrby setbit getbit getrange bitcount zincrby
    multi exec exists lpush ltrim lrange type hlen zcard
"""
DRIVER = """
    xadd xlen xgroup|create sadd srem sismember set setrange hexists unlink rename strlen
    expire memory|usage zadd zcard zmscore zrange zrevrange info bgsave function|load
    function|list xinfo|groups memory|purge
"""
PEER = " ping hello auth "
READER = """
    ping hello auth client|setinfo client|setname multi exec discard
    zrange zrevrange zrangebyscore zrevrangebyscore zscore zmscore zcard zcount zrank zrevrank zscan
    get hget hmget hgetall hkeys hlen exists type
"""

# In Raft mode, every call is wrapped in the `raft` command, and queues are sorted sets. Nodes
# connect to each other as `peer`.
RAFT = {
    "worker": "raft raft._sort_reply zadd zrange zscore zrem zcard",
    "driver": "raft raft._sort_reply zscore zrem zcard incrby",
    "reader": "raft",
    "peer": "raft.ae raft.requestvote raft.snapshot raft.node raft.nodeshutdown raft.timeout_now",
}
# In wait mode, commits wait for replicas. Replication and Sentinel both use the `peer` user. Valkey
# 9.0.0's Sentinel sends FAILOVER ABORT in the transaction that changes a server's role. The last
# two commands are for wc/backends/sentinel/candidates.py.
WAIT = {
    "worker": "wait",
    "driver": "wait",
    "reader": "",
    "peer": """
        client|setinfo client|setname client|kill script|kill psync replconf slaveof role info
        config|rewrite multi exec subscribe publish failover config|set hget
    """,
}

#: The first version that has each newer command. Redis does not start with an unknown command in
#: its ACL.
SINCE = {"client|setinfo": (7, 2, 0)}

_COMMANDS = {"worker": WORKER, "driver": WORKER + DRIVER, "reader": READER, "peer": PEER}


def commands(user: str, redis: tuple[int, ...], replication: str = "crdt") -> list[str]:
    """Return a Redis user's ACL rules. `redis` is the server version as (major, minor, patch)."""
    names = _COMMANDS[user].split()
    if replication == "raft":
        names += RAFT[user].split()
    elif replication == "wait":
        names += WAIT[user].split()

    supported = [name for name in names if redis >= SINCE.get(name, ())]
    return [f"+{name}" for name in dict.fromkeys(supported)]


def commands_by_user(redis: tuple[int, ...], replication: str) -> dict[str, list[str]]:
    """Return the ACL rules of every user except `admin`, which may run any command."""
    return {user: commands(user, redis, replication) for user in USERS if user != "admin"}
