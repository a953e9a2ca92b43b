"""The last step of `fab heal`: report how far the replicas diverged during the partition."""

import time

from faultline.faults.answers import Healed
from faultline.faults.injection import FaultReport
from faultline.jobs.progress.job_state import ask, job_state, latest, recheck
from faultline.wc_client.drift import missing_text
from faultline.wc_client.job_hosts import JobHosts
from faultline_common.reporting.formats import format_list
from provision.inventory.schema import Inventory

#: Workers skip a replica until its circuit breaker probes it again (wc/backends/breaker.py). With
#: manual repair we wait this long, or the replicas could diverge again right after a read repair.
PROBE_SECONDS = 3.0


def report_drift(inventory: Inventory, report: FaultReport[Healed]) -> None:
    """Report how many of the latest job's splits each replica is missing."""
    if not report.answer.get("reachable") or len(inventory.replicas) < 2 or report.mismatch:
        return
    with JobHosts(inventory) as cluster:
        answers = ask(cluster, "")
        job = job_state(latest(answers.values()), answers)
        if job and job.manual_repair and not job.ended and report.answer["healed"]:
            time.sleep(PROBE_SECONDS)
            job = job_state(job.name, ask(cluster, job.name))
        elif job and any(job.missing.values()) and not job.needs_repair:
            job = job_state(job.name, recheck(cluster, answers))
    if job is None:
        return
    report.answer |= {"job": job.name, "missing": job.missing, "needs_repair": job.needs_repair}
    unknown = [host.name for host in inventory.replicas if host.name not in job.missing]
    if text := missing_text(job.missing):
        report.say(f"The replicas of {job.name} still differ:\n  {text}")
        if job.manual_repair:
            report.say("Run `fab read-repair` to reconcile them.")
        else:
            report.say(
                "The replicas will converge automatically. Run `fab read-repair` to repair them"
                " now."
            )
    elif not unknown:
        report.say(f"No replica is missing any splits of {job.name}.")
    if unknown:
        report.say(
            f"Could not check {format_list(unknown)} for missing splits. Run"
            " `fab read-repair --check` to try again."
        )
