"""Work out a job's phase, and the steps that it is waiting for, from the replicas' reports.

Each step is worded to follow "waiting for". Throughout this module, ``origins`` has each origin's
figures from the replica that is most up to date about it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from faultline.cluster.jobs.progress.job_state import STREAM_END, JobState, final_state
from faultline.cluster.wc_client.replica_drift import describe, describe_missing
from faultline_common.reporting.formats import format_list
from faultline_common.wording import plural
from wc.crdt import bitmap
from wc.protocol.host_state import JobFacts, OriginFacts
from wc.protocol.job_progress import COUNTING_PHASES

Origins = Mapping[str, OriginFacts]


def most_advanced_origins(reports: Mapping[str, JobFacts]) -> dict[str, OriginFacts]:
    """Return each origin's figures from the replica that is most up to date about it."""

    def recency(origin: OriginFacts) -> tuple[int, bool, int, int]:
        is_fully_queued = origin.total is not None
        return origin.revision, is_fully_queued, _settled_splits(origin), origin.retracted

    replicas = [report.origins for report in reports.values()]
    return {name: max((local[name] for local in replicas), key=recency) for name in replicas[0]}


def _settled_splits(origin: OriginFacts) -> int:
    """Return how many of an origin's splits need no further work."""
    return origin.applied + origin.dead + origin.retracted_unapplied


def with_pending_steps(job: JobState) -> JobState:
    """Fill in a job's ``state``, ``waits_for`` and ``needs_repair``."""
    if job.solutions:
        return _with_solution_steps(job)

    origins = most_advanced_origins(job.reports)
    steps_by_phase = {
        "enqueueing": _to_enqueue(job, origins),
        "counting": _to_count(job, origins),
        "converging": _to_converge(job, origins),
        "publishing": _to_publish(job) or _to_save(job),
    }
    for phase, steps in steps_by_phase.items():
        if steps:
            repair = _to_repair_manually(job, phase) if job.manual_repair else []
            waits_for = (*repair, *steps, *_to_unblock(job))
            return replace(job, state=phase, waits_for=waits_for, needs_repair=bool(repair))
    return replace(job, state=final_state(job))


def _to_enqueue(job: JobState, origins: Origins) -> list[str]:
    """Return a step for each origin that has not queued all splits of the latest revision."""
    latest_revision = max(origin.revision for origin in origins.values())
    steps = []
    for name, origin in origins.items():
        if origin.total is None:
            steps.append(f"{name} to enqueue all its splits")
        elif origin.revision < latest_revision:
            steps.append(f"{name} to pick up the latest changes to the job's files")

    # A stream queues splits until it ends, so that is what the job is really waiting for.
    is_revised = latest_revision > 0
    if steps and _is_sending(job) and not is_revised:
        return [STREAM_END]
    return steps


def _is_sending(job: JobState) -> bool:
    return job.stream is not None and not job.stream["stopped"]


def _to_count(job: JobState, origins: Origins) -> list[str]:
    """Return a step for each origin with splits that no replica has counted."""
    on_any_replica = job.comparison.union.settled
    steps = []
    for name, origin in origins.items():
        settled = bitmap.count(on_any_replica.of(name)) + origin.dead
        uncounted = (origin.total or 0) - max(settled, _settled_splits(origin))
        if uncounted > 0:
            steps.append(f"{plural(uncounted, 'split')} from {name} to be counted")
    return steps


def _to_converge(job: JobState, origins: Origins) -> list[str]:
    """Return a step for each replica that must catch up before the job can finish."""
    reachable = [host for host in origins if host in job.answers and host not in job.silent]
    steps = [f"{host} to receive the job" for host in reachable if host not in job.reports]

    for host in job.reports:
        if lacks := _what_replica_lacks(job, host, origins):
            note = " (the other hosts finished without it)" if host in job.away else ""
            steps.append(f"{host} to receive {lacks}{note}")

    if not steps and _digests_differ(job):
        disputed = format_list(job.comparison.disputed_origins)
        subject = f"the counts from {disputed}" if disputed else "which splits they have"
        steps.append(f"{format_list(job.reports)} to agree on {subject} (see `fab read-repair`)")
    return steps


def _what_replica_lacks(job: JobState, host: str, origins: Origins) -> str:
    """Return a phrase like `3 splits`, or "" if the replica is not known to lack anything."""
    if host in job.comparison.readings and (lacking := job.comparison.lacking(host)):
        return describe(lacking)

    for name, local in job.reports[host].origins.items():
        newest = origins[name]
        if local.total != newest.total or local.dead < newest.dead:
            return f"the split totals from {name}"
        if local.retracted < newest.retracted_total:
            return f"the retractions from {name}"
    return ""


def _digests_differ(job: JobState) -> bool:
    return len({report.digest for report in job.reports.values()}) > 1


def _to_publish(job: JobState) -> list[str]:
    """Return a step for each host that has yet to publish the counts or finish the job."""
    steps = []
    for host, report in job.reports.items():
        if not report.published:
            steps.append(f"{host} to publish")
        elif host in job.substitutes:
            # Only the driver knows whether any files were left out, dropped or changed.
            steps.append(f"the driver on {host} to confirm that the counts are complete")
        elif host in job.origins and host not in job.outcomes:
            steps.append(f"the driver on {host} to finish the job")
    return steps


def _to_save(job: JobState) -> list[str]:
    """Return the last step of a job, unless a host has already done it."""
    if not job.awaits_saving:
        return []
    return ["a host to save the result on its disk (see `fab logs --process driver`)"]


def _to_unblock(job: JobState) -> list[str]:
    """Return a step for each host that is silent or rejects writes, and each blocked process."""
    steps = [f"{host} to respond: {error}" for host, error in job.silent.items()]
    for host, answer in job.answers.items():
        if answer.refuses:
            steps.append(f"{host} to accept writes: {answer.refuses}")

    steps += [f"{subject}: {reason}" for subject, reason in job.troubles.items()]
    steps += [f"{host}, which runs the driver, to reach the replica" for host in job.substitutes]
    return steps


def _to_repair_manually(job: JobState, phase: str) -> list[str]:
    """Return the step that a job needs if it cannot finish without `fab read-repair`."""
    if missing := describe_missing(job.comparison.missing, job.unit):
        return [f"`fab read-repair`: {missing}"]

    if phase == "converging" and _digests_differ(job):
        return ["`fab read-repair`: the replicas differ"]

    has_shared_input = any(report.shared for report in job.reports.values())
    if job.silent and phase in COUNTING_PHASES and has_shared_input:
        hosts = format_list(job.silent)
        their = "its" if len(job.silent) == 1 else "their"
        return [f"{hosts} to return (or run `fab read-repair` to reassign {their} splits)"]
    return []


def _with_solution_steps(job: JobState) -> JobState:
    """Like `with_pending_steps`, for a job that runs on a student's solution."""
    comparison = job.comparison
    has_duplicates = any(reading.twice for reading in comparison.readings.values())
    is_beyond_repair = has_duplicates or job.lost_files > 0
    repair = [] if is_beyond_repair else _to_repair_manually(job, "counting")
    counting = _to_finish_solution(job)

    steps = repair + counting
    if unreadable := [host for host in comparison.unread if host not in job.silent]:
        steps.append(f"the counts on {unreadable[0]} to be readable")
    steps += _to_unblock(job)

    state = "counting" if counting else _state_of_finished_solution(job, needs_repair=bool(repair))
    return replace(job, state=state, waits_for=tuple(steps), needs_repair=bool(repair))


def _to_finish_solution(job: JobState) -> list[str]:
    """Return the step that a solution's job is waiting for, unless every host has finished."""
    solutions = job.solutions.values()
    if all(solution.finished for solution in solutions):
        return []
    if _is_sending(job):
        return [STREAM_END]

    uncounted = sum(solution.added - solution.acknowledged for solution in solutions)
    if uncounted:
        return [f"{plural(uncounted, 'file')} to be counted"]
    return ["the solution to finish"]


def _state_of_finished_solution(job: JobState, *, needs_repair: bool) -> str:
    if job.comparison.unread or len(job.reports) < len(job.answers):
        return "converging"
    if all(solution.is_exact for solution in job.solutions.values()):
        return "complete"
    return "converging" if needs_repair else "incomplete"
