"""The RedisRaft backend, which hosts use when replication = "raft"."""
