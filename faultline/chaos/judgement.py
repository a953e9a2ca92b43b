"""Compute and format the verdict for a chaos run."""

from __future__ import annotations

from collections import Counter
from typing import Any, NotRequired, TypedDict, cast

from cgroups.common.wording import plural
from faultline.chaos import checkers
from faultline.history import operation as history
from faultline.history.evidence import Evidence
from faultline.history.verdict import UNKNOWN, VALID
from faultline.runs.run_folders import HISTORY

#: Maximum number of findings to print for each checker.
SHOWN = 5


class Judgement(TypedDict):
    """The verdict from `checkers.judge`, together with a summary of the run.

    - ``caveat``: says that no history was checked, if a program had no clients. Otherwise empty.
    - ``faults``: how many faults of each kind took effect.
    - ``failed``: the steps that did not take effect.
    - ``figures``: statistics for the slow-job workload (see `Work.prove`).
    - ``smallest``: the path of the minimized scenario.
    """

    run: str
    verdict: str
    reason: str
    caveat: str
    witness: list[dict[str, Any]]
    evidence: dict[str, Any]
    findings: dict[str, list[str]]
    seen: dict[str, int]
    unseen: dict[str, list[str]]
    jobs: list[str]
    faults: dict[str, int]
    failed: list[str]
    reads: int
    failed_reads: int
    figures: dict[str, float]
    seed: NotRequired[int | None]
    smallest: NotRequired[str]


def judged(run: str, text: str) -> Judgement:
    """Parse and check a run's history. Raises UsageError if it is malformed."""
    operations = history.read(text, HISTORY)
    faults = checkers.faults(operations)
    reads = checkers.client_reads(operations)
    failed = [
        step for step in operations if step.process == "nemesis" and step.result != history.OK
    ]
    ends = (end.value for end in operations if (end.kind, end.result) == ("end", history.OK))
    found = {
        "run": run,
        **checkers.judge(operations),
        "jobs": [operation.of for operation in operations if operation.kind == "start"],
        "faults": dict(Counter(fault.kind for fault in faults if fault.result == history.OK)),
        "failed": [
            f"{step.of}: {(step.value or {}).get('error', 'interrupted')}" for step in failed
        ],
        "reads": sum(read.result == history.OK for read in reads),
        "failed_reads": sum(read.result != history.OK for read in reads),
        "figures": next(ends, None) or {},
    }
    return cast(Judgement, found)


def lines(judged: Judgement) -> list[str]:
    faults = ", ".join(f"{number} {kind}" for kind, number in sorted(judged["faults"].items()))
    seed = f" (seed {judged['seed']})" if judged.get("seed") is not None else ""
    reads = plural(judged["reads"], "read") + (
        f" ({judged['failed_reads']:,} more failed)" if judged["failed_reads"] else ""
    )
    has_work = checkers.COUNTS.keys() <= judged["findings"].keys()
    work = f"{plural(len(judged['jobs']), 'job')}, {reads}, " if has_work else ""
    verdict = judged["verdict"]
    if verdict == VALID and judged["caveat"]:
        verdict = f"{VALID if has_work else 'recovered'}, but {judged['caveat']}"
    texts = [f"{judged['run']}{seed}: {verdict}: {work}faults: {faults or 'none'}"]
    texts += [f"  failed step: {text}" for text in judged["failed"]]
    if figures := judged["figures"]:
        texts.append("  " + ", ".join(f"{name}: {number}" for name, number in figures.items()))
    if judged["verdict"] == UNKNOWN:
        texts.append(f"  unknown  {judged['reason']}")
    for checker, findings in judged["findings"].items():
        unseen = judged["unseen"][checker]
        result = "failed" if findings else "unknown" if unseen else "passed"
        _, unit, label = checkers.CHECKERS[checker]
        texts.append(f"  {result:7}  {label} ({plural(judged['seen'][checker], unit)})")
        for reasons in (findings, [f"not checked: {reason}" for reason in unseen]):
            texts += [f"           {text}" for text in reasons[:SHOWN]]
            if len(reasons) > SHOWN:
                texts.append(f"           and {len(reasons) - SHOWN} more")
    if judged["caveat"]:
        texts.append("  skipped  what your clients saw (check it with `fab record-history`)")
    if has_work:
        texts += Evidence.of_json(judged["evidence"]).lines(0)
    else:
        texts += [f"note: {note}" for note in judged["evidence"]["notes"]]
    if "smallest" in judged:
        texts.append(f"smallest failing scenario: fab chaos --schedule {judged['smallest']}")
    return texts
