"""Convert the job files that older versions wrote, so that other modules see only today's formats.

Rules that affect a job's results are never converted, because a job must keep the ones that it
started with. They are numbered instead (wc/text/tokenizers.py and wc/jobs/tasks.py).
"""

from __future__ import annotations

from typing import Any


def upgrade_outcome(outcome: dict[str, Any]) -> dict[str, Any]:
    """Add "first" to an outcome that records only the job's latest completion."""
    latest = {key: outcome[key] for key in ("counted", "ended", "away") if key in outcome}
    return {"first": latest, **outcome}


def upgrade_manifest_header(header: dict[str, Any]) -> dict[str, Any]:
    """Complete a header from before manifests had revisions, or streams recognized renames."""
    if "stream" in header:
        return {**header, "stream": {"renamed": [], **header["stream"]}}
    return {"revision": 0, **header}
