"""Wait for the final counts of a job or a stream, and explain why they may be incomplete."""

from __future__ import annotations

import time
from collections.abc import Callable

from faultline.cluster.jobs.progress.job_progress import RETRY_SECONDS
from faultline.cluster.jobs.progress.job_state import JobState
from faultline.cluster.jobs.progress.top_words import read_top_words
from faultline.cluster.wc_client.job_hosts import JobHosts
from faultline_common.reporting.result import Listener
from faultline_common.wording import plural
from wc.protocol.replies import TopWords


def wait_for_final_counts(
    cluster: JobHosts, job: str, follow_to_end: Callable[[], JobState], top: int, listener: Listener
) -> tuple[JobState, TopWords]:
    """Follow a job until it finishes, and return its progress and most frequent words.

    A crash or power cut can roll Redis back after the job has finished, and the driver takes a
    moment to notice. To avoid returning stale counts, this function retries until the replica's
    digest matches the job's final digest.
    """
    has_warned = False
    while True:
        progress = follow_to_end()
        words = read_top_words(cluster, job, top, progress.outcomes)
        if not _are_stale(words, progress):
            return progress, words

        if not has_warned:
            listener.warn(f"job {job}: waiting for {words['host']} to republish the results")
            has_warned = True
        time.sleep(RETRY_SECONDS)


def _are_stale(words: TopWords, progress: JobState) -> bool:
    """Return True if the replica's counts are known to differ from the job's final counts."""
    final_digests = {outcome.state for outcome in progress.outcomes.values()}
    return bool(final_digests) and words["digest"] not in final_digests


def why_incomplete(job: str, progress: JobState) -> str:
    """Return the reason a finished job is incomplete, or an empty string if it is complete."""
    if progress.complete:
        return ""
    if not progress.failed:
        return f"Job {job} is incomplete because some files were dropped."

    reason = f"Job {job} is incomplete because {plural(progress.failed, 'split')} failed."
    if not progress.dead:
        return reason
    first_split = min(progress.dead)
    return f"{reason} Split {first_split}: {progress.dead[first_split]['error']}"
