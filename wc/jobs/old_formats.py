"""Convert job files to and from older formats, so that other modules see only today's formats."""

from __future__ import annotations

from typing import Any

from wc.protocol.replies import Completion, FirstCompletion


def only_completion(outcome: Completion) -> FirstCompletion:
    """Return the value of "first" for an old outcome, which records only the latest completion."""
    completion: FirstCompletion = {}
    for key in ("counted", "ended", "away"):
        if key in outcome:
            completion[key] = outcome[key]
    return completion


def upgrade_manifest_header(header: dict[str, Any]) -> dict[str, Any]:
    """Complete a header from before manifests had revisions, or streams recognized renames."""
    if "stream" in header:
        stream = {"renamed": [], **header["stream"]}
        return {**header, "stream": stream}
    return {"revision": 0, **header}
