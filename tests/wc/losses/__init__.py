"""Counts stay exact when Redis crashes or loses data, and when a host's disk fails.

- test_single_redis.py: the only Redis server crashes at each stage of a job.
- test_one_of_three.py: one of three replicas rolls back, runs out of disk space or sends errors.
- test_lost_counts.py: a replica loses counts, but still lists their splits as applied.
- test_host_disk.py: a power cut or a full disk damages a host's own files.
"""
