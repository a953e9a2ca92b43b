"""Run a submission for lab 5 on three hosts, each with its own network namespace and Redis.

scenarios.py defines the tests in terms of cluster.py, which runs the submission, and
replica_checks.py, which checks its servers. The submission may store its counts in any form, so the
grader only reads them through `AvailableRedis.get_counts()`. The markers in the `Task` then show
which files a server has. backlog.py is a test with its own input, and so checks the counts itself.
"""
