"""`Cluster.chaos(clients=...)`: find a schedule of faults that breaks a system, and shrink it.

bug_search.py plays the schedules, with the user's clients as the workload (client_runs.py), and
pacing.py fits their faults to the system. Each run must pass the rules of ../rules.py and those of
its history. chaos_verdict.py combines the runs into the result.

A different host may win the election each time, so schedules refer to hosts by their roles, as in
`partition --isolate {leader} --for 2`. See leaders.py.
"""
