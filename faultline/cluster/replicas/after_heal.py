"""The last step of `fab heal`: report how far the replicas diverged during the partition."""

import time

from faultline.cluster.faults.fault_report import FaultReport
from faultline.cluster.faults.fault_results import HealResult
from faultline.cluster.jobs.progress.explanations import explain, other_differing_jobs
from faultline.cluster.jobs.progress.job_queries import ask, job_state, latest
from faultline.cluster.jobs.progress.job_state import JobState
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from provision.inventory.schema import Inventory
from wc.requests.replica_requests import AnnounceHeal

#: How long a worker that is not told of the heal may go on skipping a replica, in seconds. That is
#: the time between two probes of its circuit breaker (wc/backends/breaker.py).
PROBE_SECONDS = 3.0


def report_drift(inventory: Inventory, report: FaultReport[HealResult]) -> None:
    """Report how many of the latest job's splits each replica is missing."""
    is_fully_connected = report.answer.get("reachable")
    if not is_fully_connected or report.mismatch:
        return
    if len(inventory.replicas) < 2:  # There is nothing to compare.
        return

    with JobHosts(inventory) as cluster:
        job = settled_job(cluster, has_healed=bool(report.answer["healed"]))
    if job is not None:
        report_job(job, report)


def report_job(job: JobState, report: FaultReport[HealResult]) -> None:
    """Add the comparison of a job's replicas to the result of `fab heal`."""
    report.say(f"{job.name}: {explain(job)}")
    report.answer |= {
        "job": job.name,
        "missing": job.comparison.missing_counts,
        "needs_repair": job.needs_repair,
        "other_differing_jobs": other_differing_jobs(job),
    }


def settled_job(cluster: JobHosts, *, has_healed: bool) -> JobState | None:
    """Return the latest job's state after a heal, or None if there is no job.

    If a fault ``has_healed``, the workers are told, so that they stop skipping the replicas that
    were cut off. With manual repair, a worker that still skips a replica would make the replicas
    differ again after a read repair.
    """
    are_workers_informed = True
    if has_healed:
        are_workers_informed = _announce_heal(cluster)

    answers = ask(cluster, "")  # "" means the latest job
    job = job_state(latest(answers.values()), answers)
    if job and job.manual_repair and not job.ended and not are_workers_informed:
        time.sleep(PROBE_SECONDS)  # Wait for the workers to notice the heal by themselves.
        return job_state(job.name, ask(cluster, job.name))
    return job


def _announce_heal(cluster: JobHosts) -> bool:
    """Tell the workers of the heal. Return False if a host is down."""
    replies = cluster.call_each(cluster.inventory.replicas, AnnounceHeal())
    return not any(isinstance(reply, HostError) for reply in replies.values())
