"""Call a solution's read repair, and compare its replicas before and after."""

from __future__ import annotations

from faultline.cluster.observe.cluster_status import Status, gather
from faultline.cluster.observe.health import unreachable_replicas
from faultline.cluster.observe.status_screen import replica_table
from faultline.cluster.replicas.repair_report import Repair
from faultline.course.solution import job_waiting
from faultline.course.solution.drivers import Drivers
from faultline.course.solution.host.records import Plan
from faultline.course.solution.host.requests import RepairOutcome, RunRepair
from faultline_common.reporting.result import Result, Verbatim
from provision.inventory.schema import Host


def compare_replicas(drivers: Drivers, plan: Plan) -> Result[Repair]:
    """Show which files each replica has, without repairing anything."""
    with job_waiting.held_back(drivers, plan):
        job_waiting.settle(drivers)
        status = gather(drivers)

    answer = _describe_repair(plan, status, status, RepairOutcome())
    findings = [status["explanation"], *status["problems"]]
    return _result(answer, _replica_table("now", status), findings)


def repair(drivers: Drivers, plan: Plan) -> Result[Repair]:
    """Call the solution's repair on the first host, and show what that has changed."""
    host = drivers.inventory.solution_replicas[0]
    with job_waiting.held_back(drivers, plan):
        before = gather(drivers)
        outcome = drivers.ask(host, RunRepair())
        if outcome.error is None:
            job_waiting.settle(drivers)
        after = gather(drivers)

    answer = _describe_repair(plan, before, after, outcome)
    tables = _replica_table("before", before) + _replica_table("after", after)
    findings = [_format_outcome(host, outcome), after["explanation"], *after["problems"]]
    return _result(answer, tables, findings)


def _describe_repair(plan: Plan, before: Status, after: Status, outcome: RepairOutcome) -> Repair:
    """Describe a solution's repair from the state of the replicas before and after it."""
    job = after["job"]
    reached = {host: replica for host, replica in after["replicas"].items() if replica["reachable"]}
    errors = {host: replica["error"] for host, replica in reached.items() if replica["error"]}
    has_converged = outcome.error is None and _are_replicas_correct(after)

    return Repair(
        jobs=[plan.name],
        seconds=outcome.seconds,
        converged=has_converged,
        agreed=_do_replicas_agree(after),
        compared=job["applied"] if job else 0,
        missing=_missing_files(before),
        copied=_copied_files(before, after),
        left=_missing_files(after),
        lost=job["lost"] if job else 0,
        rounds=1,
        reached=list(reached),
        unreachable=unreachable_replicas(after),
        refused=errors,
        unread={
            host: replica["error"]
            for host, replica in after["replicas"].items()
            if replica["error"]
        },
        # Only the effect of a solution's repair is visible, so the rest is unknown.
        bytes=0,
        newer=0,
        uncounted=0,
        disputed=[],
        disputed_bases=[],
        before={},
        after={},
        dots_before={},
        dots_after={},
        expected={},
        copies=[],
    )


def _missing_files(status: Status) -> int:
    return sum(replica["missing"] or 0 for replica in status["replicas"].values())


def _copied_files(before: Status, after: Status) -> int:
    """Return how many of their missing files the replicas have received."""
    copied = 0
    for host, replica in after["replicas"].items():
        missing_before = before["replicas"][host]["missing"]
        missing_after = replica["missing"]
        # A replica that cannot be read afterwards has not necessarily received anything.
        if missing_before is not None and missing_after is not None:
            copied += max(0, missing_before - missing_after)
    return copied


def _do_replicas_agree(status: Status) -> bool:
    return status["converged"] or status["in_step"]


def _are_replicas_correct(status: Status) -> bool:
    """Return True if every replica has every file once, and no counts are known to be wrong."""
    job = status["job"]
    if job is None or job["miscounted"] or job["state"] == "incomplete":
        return False

    for replica in status["replicas"].values():
        if replica["missing"] != 0 or replica["twice"] != 0:  # None means unknown
            return False
    return _do_replicas_agree(status)


def _format_outcome(host: Host, outcome: RepairOutcome) -> str:
    if outcome.error is not None:
        return f"Your repair on {host.name} failed. {outcome.error}"
    return f"Your repair on {host.name} took {1000 * outcome.seconds:,.0f} ms."


def _replica_table(heading: str, status: Status) -> list[str]:
    rows = [Verbatim(f"  {line.text}") for line in replica_table(status)]
    return [f"{heading}:", *rows]


def _result(answer: Repair, tables: list[str], findings: list[str]) -> Result[Repair]:
    failure = "" if answer["converged"] else " ".join(findings)
    return Result(answer, tables + findings, failed=failure)
