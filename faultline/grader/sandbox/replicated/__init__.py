"""Run a submission for lab 5 on three hosts, each with its own network namespace and Redis.

scenarios.py defines the tests in terms of the operations in cluster.py. The submission may store
its counts in any form, so the grader only reads them through `AvailableRedis.get_counts()`. It
tells which files a server has from the markers in the `Task`.
"""
