"""Summarize what went wrong while a job ran: takeovers, duplicates, failures and lost data."""

from __future__ import annotations

from collections.abc import Mapping

from faultline_common.wording import plural

#: The singular and plural labels for each kind of incident, in the order in which they are listed.
LABELS = {
    "takeovers": ("split taken over", "splits taken over"),
    "speculations": ("speculative copy of a straggler", "speculative copies of stragglers"),
    "duplicates": ("duplicate discarded", "duplicates discarded"),
    "failures": ("failure", "failures"),
    "recounted": ("lost split recounted", "lost splits recounted"),
    "copied": ("split copied between replicas", "splits copied between replicas"),
}


def format_incidents(stats: Mapping[str, int], losses: Mapping[str, int]) -> str:
    """List a job's incidents on one line, or return "" if there were none."""
    counts = {**stats, **losses}
    parts = []
    for kind, (singular, several) in LABELS.items():
        if count := counts.get(kind):
            parts.append(plural(count, singular, several))

    if wasted_ms := stats.get("wasted_ms"):
        parts.append(f"{wasted_ms / 1000:.1f} s of work wasted")
    return ", ".join(parts)
