"""Verify a job, keep the verdict with its run, and describe it."""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import suppress

from faultline.counts import comparison as verifying
from faultline.counts.comparison import Verdict
from faultline.history import verdict as verdicts
from faultline.jobs.progress import recording
from faultline.jobs.state import finding
from faultline.jobs.stream import sample
from faultline.wc_client.hosts import JobHosts
from provision.inventory.model import Inventory
from provision.reporting.exit_codes import CommandError
from provision.reporting.formats import format_duration, plural
from provision.reporting.result import Listener, Result


def verify(
    inventory: Inventory, job: str, limit: int, without: Sequence[str], listener: Listener
) -> Result[Verdict]:
    started = time.monotonic()
    with JobHosts(inventory) as cluster, listener.activity() as report:
        report("recounting serially")
        answer = verifying.verify(cluster, job, limit, report, without)
        if sample.NAME.fullmatch(answer["job"]) and answer["verdict"] != "unknown":
            with suppress(CommandError):  # nobody follows a sample, so it has no run yet
                recording.record_now(cluster, finding.require(cluster, answer["job"]))
    recording.note_verdict(inventory, answer["job"], answer, listener)
    seconds = time.monotonic() - started
    lines = [_output_line(answer)] if "parts" in answer else verdict_lines(answer, seconds)
    return verdicts.Verdict(answer["verdict"], answer["reason"]).result(answer, lines)


def verdict_lines(answer: Verdict, seconds: float) -> list[str]:
    """Describe a verdict, in a few lines."""
    job = answer["job"]
    if answer["verdict"] == "unknown":
        return [f"unknown: {job} could not be verified: {answer['reason']}"]
    replicas = answer["replicas"]
    if answer["verdict"] == "valid":
        compared = min(result["published"] for result in replicas.values())
        scope = f" of the {compared:,} most frequent" if compared < answer["words"] else ""
        where = "in the merged value and in the published sorted set"
        if any(result["merged"] is None for result in replicas.values()):
            where = "in the sorted set, which has all counts"
        return [
            f"valid: {job}: {answer['words']:,} distinct words ({answer['tokens']:,} in all), "
            f"recounted serially, are the same on {', '.join(replicas)}, {where}{scope} "
            f"({format_duration(seconds)})"
            + (f"; not compared: {', '.join(answer['without'])}" if answer["without"] else "")
        ]
    different = (f"{name} differs in {result['different']:,}" for name, result in replicas.items())
    unseen = "; ".join(filter(None, [", ".join(answer["without"]), answer["reason"]]))
    lines = [f"invalid: {job}: {', '.join(different)}{unseen and f'; not compared: {unseen}'}"]
    for replica, form, word, expected, found in answer["differences"]:
        lines.append(f"  {replica} ({form}): {word!r}: expected {expected:,}, found {found:,}")
    return lines


def _output_line(answer: Verdict) -> str:
    """Describe the verdict on a map-reduce job."""
    if answer["reason"]:
        return f"{answer['verdict']}: {answer['job']}: {answer['reason']}"
    verdict = f"{answer['verdict']}: {answer['job']}: {answer['output']}"
    if answer["verdict"] == "valid":
        return f"{verdict} equals the output of one process, in {plural(answer['parts'], 'part')}"
    parts = ", ".join(answer["differences"])
    return f"{verdict} differs from the output of one process, in {parts}"
