"""Work out which splits each replica is missing, and summarize the repairs made so far."""

from __future__ import annotations

import base64
import zlib
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence

from faultline.wc_client.hosts import Answer
from provision.reporting.formats import plural
from wc.core.records import JobFacts


def missing(jobs: Mapping[str, JobFacts]) -> dict[str, int]:
    """Return how many splits each replica is missing compared with the other replicas.

    A split also counts as missing if only its retraction is. Hosts running an older version do not
    report which splits they have, so they are left out.
    """
    jobs = {host: job for host, job in jobs.items() if "dots" in job}
    anywhere: dict[str, int] = defaultdict(int)
    for job in jobs.values():
        # Compare with the earlier reading, so that in-flight commits do not count as missing.
        for key, dots in (job.get("earlier_dots") or job["dots"]).items():
            anywhere[key] |= _bits(dots)

    def lacks(job: JobFacts, key: str) -> int:
        return anywhere[key] & ~_bits(job["dots"].get(key))

    return {
        host: sum(
            (lacks(job, o) | lacks(job, f"{o}/retracted")).bit_count() for o in job["origins"]
        )
        for host, job in jobs.items()
    }


def is_disputed(jobs: Mapping[str, JobFacts]) -> bool:
    """Return True if two replicas have the same splits from a host, but different digests."""
    digests = defaultdict(set)
    for job in jobs.values():
        for name, origin in job["origins"].items() if "dots" in job else ():
            splits = (_bits(job["dots"].get(key)) for key in (name, f"{name}/retracted"))
            digests[name, *splits].add(origin.get("digest"))
    return any(len(found) > 1 for found in digests.values())


def _bits(packed: str | None) -> int:
    return int.from_bytes(zlib.decompress(base64.b64decode(packed)), "little") if packed else 0


def missing_text(splits: Mapping[str, int]) -> str:
    """Return a summary like `h1 is missing 3 splits, h2 is missing 1`, or "" if all are in sync."""
    behind = [(host, number) for host, number in splits.items() if number]
    first = [f"{host} is missing {plural(number, 'split')}" for host, number in behind[:1]]
    return ", ".join(first + [f"{host} is missing {number:,}" for host, number in behind[1:]])


def repairs(jobs: Mapping[str, JobFacts | Answer]) -> list[Answer]:
    """Collect a job's repair records from all hosts.

    Each record has the keys "host", "process", "action", "replica" and "splits" (see
    wc/core/repairs.py).
    """
    return [{"host": host, **row} for host, job in jobs.items() for row in job.get("repairs", ())]


def repair_texts(rows: Sequence[Answer]) -> list[str]:
    """Summarize the splits that were taken over from other hosts or copied to replicas.

    There is one line for each combination of process and action.
    """
    done: dict[tuple[str, str], Counter[str]] = defaultdict(Counter)
    for row in rows:
        names = {"read-repair": "read repair", "repair": "background repair", "import": "import"}
        who = names.get(row["process"], f"{row['host']} {row['process']}")
        done[row["action"], who][row["replica"]] += row["splits"]
    texts = []
    for (action, who), splits in sorted(done.items()):
        if action == "adopted":
            texts.append(f"{who} adopted splits from {', '.join(sorted(splits))}")
        else:
            (host, number), *others = sorted(splits.items())
            more = "".join(f", {number:,} to {host}" for host, number in others)
            texts.append(f"{who} copied {plural(number, 'split')} to {host}{more}")
    return texts
