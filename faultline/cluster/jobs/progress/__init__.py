"""Follow a job, report its results and record the run. Runs on the controller.

There are two views of a job, because they have different sources and costs:

- `Progress` (job_progress.py) adds up the HostProgress records that the drivers write several times
  a second. It costs Redis nothing, so `start-job` and `stream` use it for their live display and
  their results. But a driver only knows about its own splits.
- `JobState` (job_state.py) compares the JobFacts of all replicas. Only this view can tell whether
  they agree and what the job is waiting for, so `status`, `top`, `verify` and `jobs` use it. It
  queries every replica, so the progress bar only asks for it when the job has stalled.

Both records, and the phases that they share, are declared in wc/protocol/replies.py.
"""
