"""Wait for a solution's job to make progress, and notice when it is stuck."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Literal

from faultline.cluster.jobs.progress.job_queries import job_state
from faultline.cluster.jobs.progress.job_state import JobState
from faultline.cluster.observe import cluster_status
from faultline.cluster.wc_client.solution_driver import SolutionError
from faultline.course.lab_contract import PATIENCE_SECONDS, SETTLE_SECONDS
from faultline.course.solution.drivers import Drivers
from faultline.course.solution.host.records import HOLD, Plan
from faultline.course.solution.host.requests import ReadProgress
from faultline_common.waiting import attempts, wait_until
from faultline_common.wording import plural
from wc.protocol.host_state import SolutionFacts
from wc.protocol.solution_requests import ReadReplica

#: What to wait for: the end of the job, or only for its queues to be empty.
Goal = Literal["finished", "drained"]

#: The pause between two readings of the job's progress.
POLL_SECONDS = 0.1
#: The pause between two readings of the replicas' counts.
COUNTS_POLL_SECONDS = 0.2
#: How long a driver waits for the job to finish before it reports its progress.
LONG_POLL_SECONDS = 2.0


@dataclass(frozen=True)
class Ending:
    """The outcome of waiting for a job's final counts."""

    #: Why the job has stopped making progress, or an empty string.
    stuck: str = ""
    #: True if every replica matches a serial count of the files that were added.
    is_exact: bool = False


def _read_progress(
    drivers: Drivers, plan: Plan, wait_seconds: float = 0.0
) -> tuple[JobState, list[str]]:
    """Wait up to ``wait_seconds`` for a job to finish, and return its state and any problems."""
    answers = drivers.ask_all(ReadProgress(seconds=wait_seconds))
    job = job_state(plan.name, answers) or JobState(plan.name, "waiting", {}, answers=answers)

    errors = [f"{host}: {answer.error}" for host, answer in answers.items() if answer.error]
    return job, cluster_status.problems(answers.values()) + errors


def first_problems(drivers: Drivers, plan: Plan) -> list[str]:
    """Wait for a job to begin, and for the sample's first files. Return any problems."""
    for _ in attempts(PATIENCE_SECONDS, POLL_SECONDS):
        job, problems = _read_progress(drivers, plan)
        if problems:
            return problems

        if plan.kind == "sample":
            is_under_way = all(report.acknowledged for report in job.solutions.values())
        else:
            is_under_way = all(report.began for report in job.solutions.values())
        if is_under_way:
            break
    return []


def wait(drivers: Drivers, plan: Plan, goal: Goal = "finished") -> str:
    """Wait until a job reaches a goal. Return why it is stuck, or "" if it got there."""
    wait_seconds = LONG_POLL_SECONDS if goal == "finished" else 0.0
    all_files = plural(sum(len(files) for files in plan.files.values()), "file")
    began_waiting = time.monotonic()
    heard_from_all = began_waiting

    with drivers.listener.activity() as show:
        while True:
            job, problems = _read_progress(drivers, plan, wait_seconds)
            if drivers.require_plan().created != plan.created:
                raise SolutionError(f"Another command has replaced {plan.name}.")

            reports = job.solutions.values()
            counted = sum(report.acknowledged for report in reports)
            show(". ".join([f"{plan.name}: {counted:,} of {all_files} counted", *problems[:1]]))

            now = time.monotonic()
            if len(reports) == len(job.answers):
                heard_from_all = now
                if all(_has_reached(goal, report) for report in reports):
                    return ""
            stalls = [report.stalled for report in reports]
            stalled_seconds = max([now - heard_from_all, *stalls])

            # Unwritten code never recovers. Other exceptions may, for example if Redis was killed.
            is_hopeless = not counted and any("NotImplementedError" in text for text in problems)
            patience_seconds = SETTLE_SECONDS if is_hopeless else PATIENCE_SECONDS

            # The cause of an earlier stall may have just been fixed, so only a part of the time
            # before this wait counts against the job.
            countable_seconds = now - began_waiting + PATIENCE_SECONDS / 2
            if min(stalled_seconds, countable_seconds) > patience_seconds:
                headline = f"No file has been counted for {stalled_seconds:.0f} s."
                return "\n  ".join([headline, *problems])

            time.sleep(POLL_SECONDS)


def _has_reached(goal: Goal, report: SolutionFacts) -> bool:
    return report.finished or (goal == "drained" and not report.has_work)


def wait_for_counts(drivers: Drivers, plan: Plan, goal: Goal = "finished") -> Ending:
    """Wait until a job reaches a goal, and then for its last counts to appear."""
    # A worker that has only just read the last file looks idle, so check for work a second time.
    for settle_seconds in (SETTLE_SECONDS, 0.0):
        if stuck := wait(drivers, plan, goal):
            return Ending(stuck=stuck)
        if settle(drivers, settle_seconds):
            return Ending(is_exact=True)
    return Ending(is_exact=False)


def settle(drivers: Drivers, seconds: float = SETTLE_SECONDS) -> bool:
    """Return True once every replica is exact, or False if late counts have had time to appear."""

    def is_exact() -> bool:
        jobs = [state.job for state in drivers.ask_all(ReadReplica()).values()]
        return all(job and job.solution and job.solution.is_exact for job in jobs)

    return wait_until(is_exact, seconds, COUNTS_POLL_SECONDS)


@contextmanager
def held_back(drivers: Drivers, plan: Plan) -> Iterator[str]:
    """Hold back the sample job's new files, so that the replicas can be compared at one moment.

    Yield the reason why the solution has not caught up, or "" if it has. Other jobs are never held
    back, because that would distort their measurements.
    """
    if plan.kind != "sample":
        yield ""
        return

    with drivers.locked(HOLD):
        yield wait(drivers, plan, "drained")
