"""Verify a job, save the verdict with the recorded run, and format it for display."""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import suppress

from cgroups.common.wording import plural
from faultline.counts import comparison as verifying
from faultline.counts.comparison import Verdict
from faultline.history import verdict as verdicts
from faultline.jobs.progress import recording
from faultline.jobs.state import finding
from faultline.jobs.stream import sample
from faultline.wc_client.hosts import JobHosts
from provision.inventory.model import Inventory
from provision.reporting.exit_codes import CommandError
from provision.reporting.formats import format_duration, format_list, quote_word
from provision.reporting.result import Listener, Result


def verify(
    inventory: Inventory, job: str, limit: int, without: Sequence[str], listener: Listener
) -> Result[Verdict]:
    started = time.monotonic()
    with JobHosts(inventory) as cluster, listener.activity() as report:
        report("recounting the input")
        answer = verifying.verify(cluster, job, limit, report, without)
        if sample.NAME.fullmatch(answer["job"]) and answer["verdict"] != "unknown":
            # sample jobs run in the background, so no run is recorded yet
            with suppress(CommandError):
                recording.record_now(cluster, finding.require(cluster, answer["job"]))
    recording.save_verdict(inventory, answer["job"], answer, listener)
    seconds = time.monotonic() - started
    lines = [_output_line(answer)] if "parts" in answer else verdict_lines(answer, seconds)
    return verdicts.Verdict(answer["verdict"], answer["reason"]).result(answer, lines)


def verdict_lines(answer: Verdict, seconds: float) -> list[str]:
    """Format the verdict for a word count job."""
    job = answer["job"]
    if answer["verdict"] == "unknown":
        return [f"unknown: {job} could not be verified. {answer['reason']}"]
    replicas = answer["replicas"]
    skipped = [f"not compared: {', '.join(answer['without'])}"] if answer["without"] else []
    if answer["verdict"] == "valid":
        published = min(result["published"] for result in replicas.values())
        sorted_set = "the published sorted set"
        if published < answer["words"]:
            sorted_set += f" (top {plural(published, 'word')})"
        checked = f"both the merged CRDT counts and {sorted_set}"
        if any(result["merged"] is None for result in replicas.values()):
            checked = f"{sorted_set}, which holds all of this job's counts"
        return [
            f"valid: {job} matches an independent recount on {format_list(replicas)}",
            f"Compared {plural(answer['words'], 'distinct word')} ({answer['tokens']:,} total) "
            f"in {format_duration(seconds)}.",
            f"Checked {checked}.",
            *skipped,
        ]
    mismatches = ", ".join(
        f"{plural(result['different'], 'difference')} on {name}"
        for name, result in replicas.items()
    )
    lines = [f"invalid: {job} does not match an independent recount ({mismatches})"]
    for replica, form, word, expected, found in answer["differences"]:
        lines.append(
            f"  {replica} ({form}): expected {expected:,} for {quote_word(word)}, found {found:,}"
        )
    if answer["reason"]:
        skipped.append(f"Some replicas could not be compared. {answer['reason']}")
    return lines + skipped


def _output_line(answer: Verdict) -> str:
    """Format the verdict for a map-reduce job."""
    if answer["reason"]:
        return f"{answer['verdict']}: {answer['job']} could not be verified. {answer['reason']}"
    verdict = f"{answer['verdict']}: {answer['job']}: {answer['output']}"
    if answer["verdict"] == "valid":
        return f"{verdict} matches a single-process run ({plural(answer['parts'], 'part')})"
    return f"{verdict} differs from a single-process run in {format_list(answer['differences'])}"
