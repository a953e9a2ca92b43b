"""The commands that each Redis user may call, from which `users.acl` is rendered.

`admin` is for provisioning, and for people who are root on a host. Workers claim, read and commit;
drivers may also fill queues, publish, remove jobs and load the function library. Neither may flush,
configure or shut down a server, or access keys that are not a job's. `reader`, for people and their
programs, reads published results and nothing else. `peer` is for servers among themselves.
"""

from __future__ import annotations

USERS = ("admin", "driver", "worker", "reader", "peer")
#: The users of a host's programs.
PROGRAMS = ("driver", "worker")

# Redis checks a function's commands against its caller's rules, so these are listed too.
WORKER = """
    ping hello auth client|setinfo fcall fcall_ro time get smembers
    xreadgroup xread xrange xack xdel xpending xclaim
    hget hmget hgetall hkeys hset hsetnx hdel hincrby setbit getbit getrange bitcount zincrby
    multi exec exists lpush ltrim lrange type hlen zcard
"""
DRIVER = """
    xadd xlen xgroup|create sadd srem sismember set setrange hexists unlink rename strlen
    expire memory|usage zadd zcard zmscore zrange zrevrange info bgsave function|load
    function|list xinfo|groups
"""
PEER = " ping hello auth "
READER = """
    ping hello auth client|setinfo client|setname multi exec discard
    zrange zrevrange zrangebyscore zrevrangebyscore zscore zmscore zcard zcount zrank zrevrank zscan
    get hget hmget hgetall hkeys hlen exists type
"""

# In a Raft cluster each call goes through the command `raft`, and queues are sorted sets. The nodes
# call each other as `peer`.
RAFT = {
    "worker": "raft raft._sort_reply zadd zrange zscore zrem zcard",
    "driver": "raft raft._sort_reply zscore zrem zcard incrby",
    "reader": "raft",
    "peer": "raft.ae raft.requestvote raft.snapshot raft.node raft.nodeshutdown raft.timeout_now",
}
# In wait mode a commit waits for replicas. As `peer`, replicas follow a primary, and Sentinels
# watch and configure all servers.
WAIT = {
    "worker": "wait",
    "driver": "wait",
    "reader": "",
    "peer": """
        client|setinfo client|setname client|kill script|kill psync replconf slaveof role info
        config|rewrite multi exec subscribe publish
    """,
}

SINCE = {"client|setinfo": (7, 2, 0)}  # Redis does not start with an unknown command in its ACL


def commands(user: str, redis: tuple[int, ...], replication: str = "crdt") -> list[str]:
    """Return a user's ACL rules, for a server of the version `redis` (major, minor, patch)."""
    names = {"worker": WORKER, "driver": WORKER + DRIVER, "reader": READER}.get(user, PEER)
    names += {"raft": RAFT, "wait": WAIT}.get(replication, {}).get(user, "")
    return [f"+{name}" for name in dict.fromkeys(names.split()) if redis >= SINCE.get(name, ())]
