"""`Cluster.chaos(clients=...)`: find a schedule of faults that breaks a system, and shrink it.

This package runs in the test's process. bug_search.py plays one schedule after another, with the
user's clients as the workload (client_runs.py). Each run must pass the rules of ../rules.py and
those of its history. chaos_verdict.py combines the runs into the result.

A different host may win the election each time, so schedules refer to hosts by their roles, as in
`partition --isolate {leader} --for 2`. See leaders.py.
"""
