"""Search for claimed splits that some replica already has: a copy costs less than a recount.

Before a worker counts a split, it asks every reachable replica for the split's dot. After a Redis
has lost its latest writes, its queue hands out old splits again; most of them are found this way.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from wc.backends.api import Claim, Unavailable
from wc.backends.replica_set import ReplicaSet


def known_deltas(
    replicas: ReplicaSet, job: str, claims: Sequence[Claim], *, fetch: bool = True
) -> tuple[dict[int, bytes], set[int]]:
    """Return the deltas that some replica has, by seq, and the seqs that need no work.

    The claims are from one queue. A split that is retracted, or inside a replica's base, needs
    neither counting nor a copy. Without ``fetch``, neither does any split that a replica has.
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
