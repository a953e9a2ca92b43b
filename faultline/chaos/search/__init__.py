"""`Cluster.chaos(clients=...)`: find a schedule of faults that breaks a system, and shrink it.

This package runs in the test's process. bug_search.py draws a schedule for each seed (swarm.py)
and plays it with the user's clients (client_runs.py). If a history is invalid, it shrinks the
schedule (minimize.py) and reports the smallest failure (chaos_verdict.py).

A different host may win the election each time, so schedules refer to hosts by their roles, as in
`partition --isolate {leader} --for 2`. See leaders.py.
"""
