"""Delete the job that `start-job --replace` replaces, once the new job is complete and on a disk.

The hosts do this themselves, so that it also happens with --no-wait or after the controller has
been killed. A host only knows about its own files and its own disk, so each host confirms its part
on the replicas. The host that adds the last confirmation deletes the old job.
"""

from __future__ import annotations

import logging
from contextlib import suppress

from wc.driver.job_context import JobContext
from wc.protocol.job_progress import Outcome
from wc.replication.job_deletion import delete
from wc.transfer.saved_result import summary_of

log = logging.getLogger(__name__)

#: Confirms that some host has saved the result. The space keeps it apart from the names of hosts.
SAVED = "on disk"


def delete_replaced_job(job: JobContext, outcome: Outcome) -> None:
    """Confirm this host's outcome, and delete the job that ``job`` replaces if it is the last one.

    It is safe to call this repeatedly. Raises Unavailable if the local replica is down.
    """
    if job.spec.replaces is None or not outcome.complete:
        return
    old_job = job.own.registry.job(job.spec.replaces.name)
    if old_job is None or not job.spec.is_replacement_of(old_job):
        return

    confirmations = [job.host]
    saved = summary_of(job.config.jobs, job.name)
    if not job.config.saves_results or (saved and saved.state == outcome.state):
        confirmations.append(SAVED)
    job.counter.ask_all(lambda store: store.confirm(outcome.state, confirmations))

    # The splits of the hosts that were away have been counted by the others.
    required = {SAVED, *job.present}.difference(outcome.away)
    if not required <= job.store.confirmations(outcome.state):
        return

    tombstones = {old_job.name: old_job.origins}
    if old_job.tasks:
        old_job.tasks.remove_files()
    job.replicas.ask_all(lambda replica: replica.registry.delete(tombstones))
    with suppress(OSError):  # the driver tries again, as it does for any tombstone on a replica
        delete(job.own, job.config.jobs, tombstones)
    log.info("%s: deleted, because %s has replaced it", old_job.name, job.name)
