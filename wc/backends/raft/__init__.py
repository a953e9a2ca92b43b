"""The backend of replication = "raft", which uses the RedisRaft module. Runs on hosts."""
