"""Work out which splits each replica is missing, and summarize the repairs made so far."""

from __future__ import annotations

import base64
import zlib
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from typing import Any

from faultline.cluster.wc_client.job_hosts import Answer
from faultline_common.reporting.formats import format_age, format_list
from faultline_common.wording import plural
from wc.crdt import bitmap
from wc.jobs.repair_logs import GAP_SECONDS
from wc.protocol.replies import CopiedSplits, JobFacts

#: A replica's splits: the "dots" and any "earlier_dots" of its JobFacts (wc/protocol/replies.py).
#: "cut_off_from" lists the hosts whose workers cannot reach the replica.
Dots = Mapping[str, Any]
#: A bitmap of the splits in each state.
States = dict[str, bytes]
#: What each process that repairs replicas is called in messages.
REPAIRERS = {
    "read-repair": "read repair",
    "repair": "background repair",
    "import": "import",
    "provision": "provisioning",
    "restore": "restoring the saved result",
}


def compare(origin: str, replicas: Mapping[str, Dots]) -> tuple[dict[str, States], States]:
    """Compare the replicas' splits from one origin.

    Returns the states of the splits on each replica, and in the union of all replicas. On each
    replica, every known split is in exactly one of these states:

    - "held": the replica includes the split in its counts.
    - "retracted": the replica knows that the split has been retracted (it is in N).
    - "missing": only other replicas have the split.
    - "missing_retraction": the replica still includes a split that others have retracted.
    - "twice": the replica has counted the split more than once. Only a solution can do that.
    - "arriving": only other replicas have the split, but it is so new that it may be on its way.
      Nothing is on its way to a replica that is cut off from the origin.
    """
    keys = origin, f"{origin}/retracted"
    now = {name: [_bits(one["dots"].get(key)) for key in keys] for name, one in replicas.items()}
    known, retracted = (bitmap.union([bits[side] for bits in now.values()]) for side in (0, 1))
    # Compare with the earlier reading, so that in-flight commits do not count as missing.
    earlier = [one.get("earlier_dots") or one["dots"] for one in replicas.values()]
    due, due_retracted = (bitmap.union([_bits(dots.get(key)) for dots in earlier]) for key in keys)
    states = {}
    for name, (has, has_retracted) in now.items():
        live = bitmap.difference(has, has_retracted)
        is_cut_off = origin in replicas[name].get("cut_off_from", ())
        expected = bitmap.union([due, known]) if is_cut_off else due
        twice = _bits(replicas[name]["dots"].get(f"{origin}/twice"))
        states[name] = {
            "held": bitmap.difference(live, bitmap.union([due_retracted, twice])),
            "twice": twice,
            "retracted": has_retracted,
            "missing": bitmap.difference(expected, has),
            "missing_retraction": bitmap.intersection([live, due_retracted]),
            "arriving": bitmap.difference(known, bitmap.union([expected, has])),
        }
    held = bitmap.difference(bitmap.union([known, due]), retracted)
    return states, {"held": held, "retracted": retracted}


def missing(jobs: Mapping[str, JobFacts]) -> dict[str, int]:
    """Return how many splits each replica is missing compared with the other replicas.

    A split also counts as missing if only its retraction is. Replicas that did not report
    which splits they have are left out.
    """
    jobs = {host: job for host, job in jobs.items() if "dots" in job}
    splits = dict.fromkeys(jobs, 0)
    for origin in {origin for job in jobs.values() for origin in job["origins"]}:
        for host, states in compare(origin, jobs)[0].items():
            splits[host] += bitmap.count(states["missing"] + states["missing_retraction"])
    return splits


def lost(jobs: Mapping[str, JobFacts]) -> int:
    """Return how many splits are missing from every one of the replicas."""
    total = 0
    for origin in {origin for job in jobs.values() for origin in job["origins"]}:
        holes = [states["missing"] for states in compare(origin, jobs)[0].values()]
        total += bitmap.count(bitmap.intersection(holes))
    return total


def counted_twice(job: JobFacts) -> int:
    return sum(bitmap.count(_bits(v)) for k, v in job["dots"].items() if k.endswith("/twice"))


def is_disputed(jobs: Mapping[str, JobFacts]) -> bool:
    """Return True if two replicas have the same splits from a host, but different digests."""
    digests = defaultdict(set)
    for job in jobs.values():
        for name, origin in job["origins"].items() if "dots" in job else ():
            splits = (_bits(job["dots"].get(key)) for key in (name, f"{name}/retracted"))
            digests[name, *splits].add(origin["digest"])
    return any(len(found) > 1 for found in digests.values())


def _bits(packed: str | None) -> bytes:
    return zlib.decompress(base64.b64decode(packed)).rstrip(b"\0") if packed else b""


def missing_text(splits: Mapping[str, int], unit: str = "split") -> str:
    """Return a summary like `h1 is missing 3 splits, h2 is missing 1`, or "" if all are in sync."""
    behind = [(host, number) for host, number in splits.items() if number]
    first = [f"{host} is missing {plural(number, unit)}" for host, number in behind[:1]]
    return ", ".join(first + [f"{host} is missing {number:,}" for host, number in behind[1:]])


def repairs(jobs: Mapping[str, JobFacts | Answer]) -> list[Answer]:
    """Collect a job's repair records from all hosts.

    Each record has the keys "host", "process", "action", "replica" and "splits" (see
    wc/jobs/repair_logs.py).
    """
    return [{"host": host, **row} for host, job in jobs.items() for row in job.get("repairs", ())]


def repair_texts(rows: Sequence[Answer]) -> list[str]:
    """Summarize the splits that were taken over from other hosts or copied to replicas.

    There is one line for each combination of process and action.
    """
    done: dict[tuple[str, str], Counter[str]] = defaultdict(Counter)
    for row in rows:
        who = REPAIRERS.get(row["process"], f"{row['host']} {row['process']}")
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


def latest_copies(jobs: Mapping[str, JobFacts]) -> list[Answer]:
    """Collect what the job's latest repair copied, from all hosts that took part in it.

    Each record has the keys "process", "source", "replica", "splits" and "seconds_ago".
    """
    rows = [row for job in jobs.values() for row in job.get("copies", ())]
    newest = min((row["seconds_ago"] for row in rows), default=0)
    return [dict(row) for row in rows if row["seconds_ago"] <= newest + GAP_SECONDS]


def copies_text(copies: Sequence[Answer] | Sequence[CopiedSplits]) -> str:
    """Return a phrase like `84 splits from h1 to h3, and 45 from h3 to each of h1 and h2`."""
    splits: Counter[tuple[str, str]] = Counter()
    for row in copies:
        splits[row["source"] or "an archive", row["replica"]] += row["splits"]
    targets = defaultdict(list)
    for (source, replica), number in sorted(splits.items(), key=lambda row: (-row[1], row[0])):
        targets[source, number].append(replica)
    *parts, last = (
        f"{format(number, ',') if index else plural(number, 'split')} from {source}"
        f" to {'each of ' * (len(names) > 1)}{format_list(names)}"
        for index, ((source, number), names) in enumerate(targets.items())
    )
    return ", ".join([*parts, f"and {last}"]) if parts else last


def latest_repair_text(copies: Sequence[Answer]) -> str:
    """Describe the result of `latest_copies` in a sentence, or return "" if it is empty."""
    if not copies:
        return ""
    who = sorted({REPAIRERS.get(row["process"], REPAIRERS["repair"]) for row in copies})
    age = format_age(min(row["seconds_ago"] for row in copies))
    return f"{age} ago, {format_list(who)} copied {copies_text(copies)}."
