"""Follow a job, report its results and record the run. Runs on the controller.

`JobState` (job_state.py) is the one model of a job, and every command's output is a view of it. It
can be built from two sources:

- The replicas' reports (job_queries.py), which also show whether the replicas agree and what the
  job is waiting for. `status`, `jobs`, `top`, `count` and `verify` use these, as does a solution.
- The records that the drivers write several times a second (job_progress.py), which cost Redis
  nothing. `start-job` and `stream` follow these, and only ask the replicas if the job stalls.

The hosts' records, and the phases of a job, are declared in wc/protocol/job_progress.py.
"""
