"""Detect when most submissions raise the same exception, which suggests a setup problem."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Sequence

from faultline.grader.causes import exception
from faultline.grader.cells import plain
from faultline.grader.grades.records import GradeRecord

#: With fewer submissions than this, identical failures could be a coincidence.
MIN_SUBMISSIONS = 3


def common_failure(records: Sequence[GradeRecord]) -> str:
    """Return a warning if more than half of the submissions failed with the same exception."""
    graded = [record for record in records if not record.reason]
    failed: defaultdict[str, dict[str, str]] = defaultdict(dict)
    for record in graded:
        for run in record.runs:
            if not run.verdict.correct and (text := exception(run.outcome.traceback)):
                # Numbers and paths differ from run to run.
                failed[re.sub(r"\d+|/\S+", "", text)][record.submission] = text
    most = max(failed.values(), key=len, default={})
    if len(most) < MIN_SUBMISSIONS or 2 * len(most) <= len(graded):
        return ""
    return (
        f"{len(most)} of {len(graded)} submissions failed with the same exception: "
        f"{plain(next(iter(most.values()))[:200])}. They ran with {graded[0].settings.versions}. "
        "Before you release the grades, check that these versions and the input files match your "
        "course. You can change them with --requirements, --python and --data."
    )
