"""The Redis Sentinel backend, which hosts use when replication = "wait"."""
