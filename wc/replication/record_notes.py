"""Keep what workers notice about records, such as how many have no value, and add it up.

A worker stores each split's notes under its dot, on every replica, just before it commits there.
Notes depend only on the split, so storing them twice changes nothing. Only the notes of the splits
in the result are added up, which makes the totals exact after retries and retractions.

Repair does not copy notes. Instead, a driver fetches any that its replica lacks when the job ends.
If no reachable replica has a split's notes, the totals are unknown.

Notes take about 100 bytes per split. State files leave them out, and `verify` does not check them.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import msgspec

from wc.backends.redis.result_store import ResultStore
from wc.backends.replica_set import ReplicaSet
from wc.crdt import bitmap
from wc.errors import Unavailable
from wc.jobs.input_findings import RecordNotes
from wc.jobs.spec import JobSpec

_DECODER = msgspec.json.Decoder(RecordNotes)


def keep(store: ResultStore, origin: str, notes: Mapping[int, RecordNotes]) -> None:
    """Store the notes of some of a host's splits, which are given by sequence number."""
    store.keep_notes({f"{origin}/{seq}": msgspec.json.encode(notes[seq]) for seq in notes})


def total(spec: JobSpec, store: ResultStore, replicas: ReplicaSet) -> dict[str, Any] | None:
    """Return the combined notes of the splits that ``store`` counts, for a job's outcome.

    Returns None if the job reads plain text, or if the totals are unknown.
    """
    if not spec.reading.has_records:
        return None

    live_dots = _live_dots(spec, store)
    stored = store.notes()
    if missing_dots := [dot for dot in live_dots if dot not in stored]:
        stored |= _copy_from_peers(missing_dots, store, replicas)

    # A job that counts one field has notes for every split, so a gap makes the totals unknown.
    # Other jobs only have notes for their splits of JSON Lines.
    needs_every_split = spec.by_field

    combined = RecordNotes()
    for dot in live_dots:
        if dot in stored:
            combined.add(_DECODER.decode(stored[dot]))
        elif needs_every_split:
            return None
    return dict(msgspec.to_builtins(combined))


def _live_dots(spec: JobSpec, store: ResultStore) -> list[str]:
    """Return the splits that make up the result, each as "ORIGIN/seq"."""
    dots = []
    for origin in spec.origins:
        dots += [f"{origin}/{seq}" for seq in bitmap.members(store.dot_sets(origin).live)]
    return dots


def _copy_from_peers(dots: list[str], store: ResultStore, replicas: ReplicaSet) -> dict[str, bytes]:
    """Fetch the notes of these splits from any replica that has them, and add them to ``store``."""
    copied: dict[str, bytes] = {}
    for notes in replicas.ask_all(lambda replica: replica.job(store.job).notes()).values():
        copied |= {dot: notes[dot] for dot in dots if dot in notes}

    if copied:
        with suppress(Unavailable):
            store.keep_notes(copied)
    return copied
