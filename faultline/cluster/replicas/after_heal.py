"""The last step of `fab heal`: report how far the replicas diverged during the partition."""

import time
from collections.abc import Iterator

from faultline.cluster.faults.fault_report import FaultReport
from faultline.cluster.faults.fault_results import HealResult
from faultline.cluster.jobs.progress.job_state import (
    JobState,
    ask,
    ask_once,
    job_state,
    latest,
    recheck,
)
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline.cluster.wc_client.replica_drift import missing_text
from faultline_common.reporting.formats import format_list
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
    if job is None:
        return

    report.answer |= {"job": job.name, "missing": job.missing, "needs_repair": job.needs_repair}
    for message in _drift_messages(inventory, job):
        report.say(message)


def _drift_messages(inventory: Inventory, job: JobState) -> Iterator[str]:
    """Say which replicas are missing splits, and what the user can do about it."""
    checked_hosts = job.missing.keys()
    unchecked_hosts = [host.name for host in inventory.replicas if host.name not in checked_hosts]

    if missing_splits := missing_text(job.missing):
        yield f"The replicas of {job.name} still differ:\n  {missing_splits}"
        if job.manual_repair:
            yield "Run `fab read-repair` to reconcile them."
        else:
            yield (
                "The replicas will converge automatically. Run `fab read-repair` to repair them"
                " now."
            )
    elif not unchecked_hosts:
        yield f"No replica is missing any splits of {job.name}."

    if unchecked_hosts:
        yield (
            f"Could not check {format_list(unchecked_hosts)} for missing splits. Run"
            " `fab read-repair --check` to try again."
        )


def settled_job(cluster: JobHosts, *, has_healed: bool) -> JobState | None:
    """Return the latest job's state after a heal, or None if there is no job.

    If a fault ``has_healed``, the workers are told, so that they stop skipping the replicas that
    were cut off. With manual repair, a worker that still skips a replica would make the replicas
    differ again after a read repair.
    """
    are_workers_informed = True
    if has_healed:
        are_workers_informed = _announce_heal(cluster)

    host_states = ask_once(cluster, "", cluster.inventory.replicas)  # "" means the latest job
    job = job_state(latest(host_states.values()), host_states)
    if job is None:
        return None

    is_vulnerable_to_skipping = job.manual_repair and not job.ended
    if is_vulnerable_to_skipping and not are_workers_informed:
        time.sleep(PROBE_SECONDS)  # Wait for the workers to notice the heal by themselves.
        return job_state(job.name, ask(cluster, job.name))

    if any(job.missing.values()):  # These splits may only have been in flight.
        return job_state(job.name, recheck(cluster, host_states))
    return job


def _announce_heal(cluster: JobHosts) -> bool:
    """Tell the workers of the heal. Return False if a host is down or runs an older version."""
    replies = cluster.call_each(cluster.inventory.replicas, AnnounceHeal())
    return not any(isinstance(reply, HostError) for reply in replies.values())
