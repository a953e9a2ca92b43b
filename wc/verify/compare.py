"""Verification: recount the inputs serially, and compare every word with a replica's counts.

The recount is a separate implementation (wc/verify/serial_count.py), without splits, deltas or
Redis. The comparison covers both forms of a replica's result: the merge of its deltas, and its
published sorted set. A job without deltas has the sorted set alone.
"""

from __future__ import annotations

import heapq
import json
import shutil
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import nullcontext
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Any

from wc.backends.api import Extent
from wc.backends.redis.result_store import ResultStore
from wc.core.printable import printable
from wc.inputs import storage
from wc.jobs.manifest import Manifest
from wc.jobs.spec import JobSpec
from wc.jobs.stream_manifest import StreamManifest
from wc.replication.merged_view import View
from wc.stream.ended import fixed_reason
from wc.verify import serial_count, tweets


class NotVerifiable(Exception):
    """The inputs are not those that were counted; the message says why."""


def recount(
    manifest: Manifest,
    spec: JobSpec,
    out: Path,
    progress: Callable[[int], None] | None = None,
    dropped: bytes = b"",
) -> dict[str, Any]:
    """Count an origin's inputs serially; write {word: count} as JSON to ``out``. ``dropped``:
    bitmap of the splits that a stream has dropped.

    Raises NotVerifiable if an input changed since the job, or cannot be read.
    """
    groups: dict[int, list[Any]] = {1: manifest.live}
    parts: dict[str, dict[tuple[int, int], int]] = {}
    files: list[Any] = manifest.live
    if isinstance(manifest, StreamManifest):
        # Count each file once, and multiply by the number of times that it was an input.
        groups, inputs = {}, manifest.counted(dropped)
        files = list({file.path: file for file in inputs}.values())
        for file, times in inputs.items():
            if file.compression == "records":
                parts.setdefault(file.path, {})[file.offset, file.length] = times
            else:
                groups.setdefault(times, []).append(file)
    for file in files:
        try:
            status = storage.status(file.path)
        except OSError as error:
            # A store's error names the file itself.
            reason = f"{printable(file.path)}: {error.strerror}" if error.strerror else error
            raise NotVerifiable(f"{reason}; {_update(spec)}") from None
        if status != (file.size, file.mtime_ns):
            raise NotVerifiable(
                f"{printable(file.path)} changed since it was counted; {_update(spec)}"
            )
    counts: Counter[str] = Counter()
    try:
        for times, group in groups.items():
            marked: set[str] = set()
            paths = _paths(group, out.parent, marked)
            once = serial_count.count_files(paths, spec.rule, spec.errors, progress, marked)
            counts.update(once if times == 1 else {w: times * n for w, n in once.items()})
        for path, batches in parts.items():
            words = tweets.count_records(path, batches, spec.errors, spec.rules)
            counts.update(words if spec.rules == 1 else serial_count.composed(words, spec.rules))
    except (OSError, ValueError) as error:
        raise NotVerifiable("; ".join([str(error), *getattr(error, "__notes__", [])])) from None
    out.write_text(json.dumps(counts))
    return {"files": len(files), "bytes": sum(f.size for f in files), "words": len(counts)}


def _paths(files: Iterable[Any], folder: Path, marked: set[str]) -> Iterator[str]:
    """Yield the files' paths; for a URL, that of a temporary copy. Add paths of files that begin
    with a byte order mark to ``marked``."""
    for file in files:
        with NamedTemporaryFile(dir=folder) if storage.is_url(file.path) else nullcontext() as copy:
            path = file.path
            if copy:
                with storage.open_file(file.path) as source:
                    shutil.copyfileobj(source, copy)
                copy.flush()
                path = copy.name
            if file.compression == "mark":
                marked.add(path)
            yield path


def _update(spec: JobSpec) -> str:
    if fixed_reason(spec):
        return "start another stream to count it"
    return f"`fab start-job --update --name {spec.name}` counts what changed"


def compare(
    store: ResultStore, spec: JobSpec, expected: Mapping[str, int], limit: int
) -> dict[str, Any]:
    """Compare every word of one replica's merged deltas and published set with ``expected``. If the
    job publishes the most frequent words only, the set must have exactly these. The set's extent
    is checked, too.

    Returns {"merged": number of words, None without deltas; "published": number of words;
    "different": number of differences; "differences": the first ``limit``, each [form, word,
    expected, found]}. In the form "extent" the word is the name of a field.
    """
    merged = _merged(store, spec) if spec.has_deltas else None
    published = dict(store.published())
    top = _most_frequent(expected, spec.publish) if spec.publish else expected
    expected_extent = Extent(len(top), len(expected), spec.publish)
    extent = store.extent() or expected_extent  # an earlier version stores none
    differences = []
    for form, right, actual in (
        ("extent", expected_extent._asdict(), extent._asdict()),
        ("merged", expected, expected if merged is None else merged),
        ("published", top, published),
    ):
        words = right.keys() | actual.keys()
        different = sorted(word for word in words if right.get(word, 0) != actual.get(word, 0))
        differences += [[form, w, right.get(w, 0), actual.get(w, 0)] for w in different]
    return {
        "merged": None if merged is None else len(merged),
        "published": len(published),
        "different": len(differences),
        "differences": differences[:limit],
    }


def _merged(store: ResultStore, spec: JobSpec) -> dict[str, int]:
    view = View(spec.origins)
    view.refresh(store)
    return dict(view.tally.items())


def _most_frequent(counts: Mapping[str, int], limit: int) -> dict[str, int]:
    """Return the ``limit`` most frequent words. Of equal counts the greater word comes first, as in
    ZREVRANGE."""
    # Python compares strings by code point, which is the order of their UTF-8 bytes.
    top = heapq.nlargest(limit, ((count, word) for word, count in counts.items()))
    return {word: count for count, word in top}


def read_expected(path: Path) -> Counter[str]:
    """Read the sum of all recounts, as the controller has written it."""
    return Counter(json.loads(path.read_text()))
