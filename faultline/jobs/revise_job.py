"""Update an existing job by recounting files, retracting files or retrying failed splits."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import asdict
from functools import partial
from typing import TypedDict, cast

from cgroups.common.wording import plural
from faultline.jobs import input_notes, job_lookup
from faultline.jobs.progress import progress_bar
from faultline.jobs.progress.job_progress import follow
from faultline.jobs.progress.job_results import dead_lines, figures, revision_line
from faultline.jobs.progress.top_words import table
from faultline.jobs.revisions import Revision
from faultline.jobs.start_job import JobResult, ended, final_words, incomplete, warning
from faultline.wc_client.job_hosts import JobHosts
from provision.connect.hosts import results_or_raise
from provision.inventory.schema import Inventory
from provision.reporting.result import Listener, Result
from wc.jobs.findings import Findings
from wc.jobs.spec import JobSpec
from wc.requests.job_requests import RetryFailedSplits


class Retried(TypedDict):
    job: str
    revived: int


def revise(
    inventory: Inventory,
    change: Callable[[JobHosts], tuple[JobSpec, Revision, Findings]],
    listener: Listener,
    *,
    top: int = 0,
    wait: bool,
) -> Result[JobResult]:
    """Apply a revision, then follow the job until every replica has the new counts."""
    start = time.time()
    with JobHosts(inventory) as cluster:
        spec, changes, findings = change(cluster)
        listener.say(revision_line(spec.name, changes))
        answer = JobResult(job=spec.name, files=asdict(changes)) | warning(spec, listener)
        answer |= cast(JobResult, input_notes.report(findings, listener))
        if not wait:
            return Result(answer)
        with listener.live(progress_bar.reporter) as report:
            to_end = partial(follow, cluster, spec, report, is_new=False)
            progress, words = final_words(cluster, spec.name, to_end, top, listener)
        answer |= ended(progress, words)
        listener.say(f"job {spec.name}: {'up to date' if progress.complete else 'incomplete'}")
        for text in dead_lines(progress):
            listener.say(text)
        if changes != Revision():
            from faultline.jobs.progress.run_recording import try_to_record  # noqa: PLC0415 - slow

            results = {"complete": progress.complete, **figures(spec, progress)}
            splits = changes.counted + changes.retracted_splits
            answer["run"] = try_to_record(cluster, spec, results, listener, start, inputs=splits)
    return Result(answer, table(answer["words"]) if top else (), incomplete(spec.name, progress))


def retry_dead(inventory: Inventory, job: str) -> Result[Retried]:
    """Retry a job's failed splits. Raises HostError if any host or replica is unreachable."""
    with JobHosts(inventory) as cluster:
        spec = job_lookup.require(cluster, job)
        name, hosts = spec.name, job_lookup.all_origins(cluster, spec)
        results = cluster.call_each(hosts, RetryFailedSplits(job=name))
    revived = sum(answer["revived"] for answer in results_or_raise(results).values())
    text = f"Job {name} has no failed splits."
    if revived:
        text = (
            f"Retrying {plural(revived, 'failed split')} in job {name}. "
            f"Run `fab start-job --name {name}` to follow the job's progress."
        )
    return Result(Retried(job=name, revived=revived), [text])
