"""Run real workers, drivers and repair daemons in the test's own process, one step at a time.

- scheduler.py runs their threads one at a time, on a clock that the test advances and that Redis
  follows. It builds on faultline/course/grader/sandbox/search/simulation/scheduler.py.
- network.py sits between the processes and Redis, and drops requests or replies.
- cluster.py puts these together, and is the only module that most tests need.
"""
