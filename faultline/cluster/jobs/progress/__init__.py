"""Follow a job, report its results and record the run. Runs on the controller.

`JobState` (job_state.py) is the controller's model of a job's status. It is computed from every
host's report on the job (JobFacts), so it can tell whether the replicas agree and what the job is
waiting for. The results of `status`, `jobs`, `top` and `count` are views of it.

`Progress` (job_progress.py) is the live feed of a command that follows a job. It adds up the
HostProgress records that the drivers write several times a second, which costs Redis nothing. The
last record from each driver has its Outcome, from which `start-job` and `stream` take their
statistics. A driver only knows about its own splits, so if the job stalls, the feed asks for the
`JobState` to find out why.

The hosts' records, and the phases of a job, are declared in wc/protocol/replies.py.
"""
