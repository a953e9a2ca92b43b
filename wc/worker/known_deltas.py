"""Avoid recounting splits whose counts can be copied from a replica.

When Redis loses recent writes, its queue hands out splits that were already counted. Workers detect
most of these splits by checking every reachable replica before they start counting.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from wc.backends.api import Claim, Unavailable
from wc.backends.replica_set import ReplicaSet


def known_deltas(
    replicas: ReplicaSet, job: str, claims: Sequence[Claim], *, fetch: bool = True
) -> tuple[dict[int, bytes], set[int]]:
    """Find out which of the claimed splits do not have to be counted.

    Returns the counts that were copied from replicas, and the set of splits to skip. Retracted and
    compacted splits are always skipped. If ``fetch`` is false, splits found on a replica are
    skipped instead of copied.

    Splits are identified by sequence number, so all claims must come from the same queue.
    """
    origin, seqs = claims[0].origin, [claim.seq for claim in claims]
    copies: dict[int, bytes] = {}
    applied: set[int] = set()
    retracted: set[int] = set()
    answers = replicas.ask_all(lambda replica: replica.job(job).settled(origin, seqs))
    for name, answer in answers.items():
        dots = list(zip(seqs, answer, strict=True))
        retracted.update(seq for seq, (_, is_retracted) in dots if is_retracted)
        new_seqs = [seq for seq, (is_applied, _) in dots if is_applied and seq not in copies]
        applied.update(new_seqs)
        if new_seqs and fetch:
            with suppress(Unavailable):
                deltas = replicas.by_name[name].job(job).deltas(origin, new_seqs)
                copies |= {s: d for s, d in zip(new_seqs, deltas, strict=True) if d is not None}
    return copies, retracted | (applied - copies.keys())
