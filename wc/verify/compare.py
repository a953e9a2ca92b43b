"""Recount a job's input and compare the result with a replica, word by word.

The recount (wc/verify/serial_count.py) takes its file list from the job's manifests, but does not
use the workers' counting code. The result is compared with the sum of the replica's per-split
counts, and with the totals published in its sorted set. If a job does not store per-split counts,
only the sorted set is checked.
"""

from __future__ import annotations

import hashlib
import heapq
import json
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from functools import partial
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
from xxhash import xxh3_128_digest

from faultline_common.files.redaction import printable
from faultline_common.wording import sentence
from wc.backends.backend_types import Extent
from wc.backends.redis.result_store import ResultStore
from wc.counts.tally import Tally
from wc.crdt import bitmap
from wc.crdt.batching import Fetch, batches
from wc.crdt.merged_view import View
from wc.errors import WordCountError
from wc.inputs import storage
from wc.jobs.manifests.manifest import Manifest
from wc.jobs.manifests.splits import FileSplit
from wc.jobs.manifests.stream_manifest import StreamManifest
from wc.jobs.spec import JobSpec, other_rules_note
from wc.protocol.verification import ComparisonReply, RecountReply
from wc.stream.ended import fixed_reason
from wc.verify import all_cores, count_table, serial_count, serial_csv
from wc.verify.serial_count import Progress
from wc.verify.word_table import Table, drain

if TYPE_CHECKING:
    from wc.verify.all_cores import File


class NotVerifiable(WordCountError):
    """The job cannot be verified because its input has changed or cannot be read."""


def recount(
    manifest: Manifest, spec: JobSpec, out: Path, progress: Progress, dropped: bytes
) -> RecountReply:
    """Recount one host's input and write {word: count} to ``out`` as JSON.

    ``dropped`` is a bitmap of the splits that a stream dropped. Raises NotVerifiable if an input
    file has changed or cannot be read.
    """
    table, files = _recount([(manifest, dropped)], spec, out.parent, progress)
    counts = count_table.to_counter(drain(table))
    out.write_bytes(msgspec.json.encode(counts))
    return _summary(files, words=len(counts), tokens=counts.total())


def recount_table(
    origins: Iterable[tuple[Manifest, bytes]], spec: JobSpec, out: Path, progress: Progress
) -> RecountReply:
    """Recount the input of several hosts and write the totals to ``out``.

    Each item in ``origins`` holds a host's manifest and a bitmap of its dropped splits. See
    wc/verify/count_table.py for the output format.
    """
    counts, files = _recount(origins, spec, out.parent, progress)

    distinct = 0
    tokens = 0
    with out.open("wb") as table:
        for words, numbers in drain(counts):
            table.write(count_table.line((words, numbers)))
            distinct += len(words)
            tokens += sum(numbers)
    return _summary(files, words=distinct, tokens=tokens)


def _summary(files: list[File], *, words: int, tokens: int) -> RecountReply:
    size = sum(file.size for file in files)
    return RecountReply(files=len(files), bytes=size, words=words, tokens=tokens)


def _recount(
    origins: Iterable[tuple[Manifest, bytes]], spec: JobSpec, folder: Path, progress: Progress
) -> tuple[Table, list[File]]:
    """Count the input of several hosts, and return the counts and the files."""
    if spec.other_rules:
        raise NotVerifiable(other_rules_note(spec.name))

    times_counted: Counter[File] = Counter()
    files: list[File] = []
    for manifest, dropped in origins:
        inputs = _inputs_of(manifest, dropped)
        times_counted.update(inputs)  # a stream may have sent the same input several times

        # A stream can have several batches from the same file, but we list each file once.
        files_by_path = {file.path: file for file in inputs}
        files.extend(files_by_path.values())

    for file in files:
        _require_unchanged(file, spec)

    try:
        counts = _count_inputs(times_counted, spec, folder, progress)
    except (OSError, ValueError) as error:
        raise NotVerifiable(all_cores.reason(error)) from None
    return counts, files


def _inputs_of(manifest: Manifest, dropped: bytes) -> Iterable[File]:
    """Return a job's current files, or a Counter of how often a stream sent each input."""
    if isinstance(manifest, StreamManifest):
        return manifest.counted(dropped)
    return manifest.live


def _count_inputs(
    times_counted: Counter[File], spec: JobSpec, folder: Path, progress: Progress
) -> Table:
    """Count each input once, and multiply by the number of times that the job counted it."""
    files_by_times: defaultdict[int, list[File]] = defaultdict(list)
    batches_by_path: defaultdict[str, dict[tuple[int, int], int]] = defaultdict(dict)
    for file, times in times_counted.items():
        if isinstance(file, FileSplit) and file.compression == "records":
            batches_by_path[file.path][file.offset, file.length] = times
        else:
            files_by_times[times].append(file)

    # Most files were counted once, so add everything else to their table.
    total = all_cores.count(files_by_times.pop(1, []), spec.reading, folder, progress)

    for times, files in files_by_times.items():
        table = all_cores.count(files, spec.reading, folder, progress)
        for words, numbers in drain(table):
            total.add(words, [times * number for number in numbers])

    for path, ranges in batches_by_path.items():
        counts = _count_batches(path, ranges, spec)
        total.add(list(counts), list(counts.values()))
    return total


def _count_batches(path: str, batches: dict[tuple[int, int], int], spec: JobSpec) -> Counter[str]:
    """Count a file's batches of tweets, given how often each (offset, length) was sent."""
    whole = all_cores.whole_file(path, "records", spec.reading)
    try:
        words = serial_csv.count_records(whole, batches, spec.errors)
    except ValueError as error:
        error.add_note(f"The error occurred while counting {printable(path)}.")
        raise
    return serial_count.composed(words)


def _require_unchanged(file: File, spec: JobSpec) -> None:
    """Raise NotVerifiable if a file is missing, or is not the version that was counted."""
    try:
        status = storage.status(file.path)
    except OSError as error:
        # A StorageError has no `strerror`, and its message already includes the URL.
        reason = f"{printable(file.path)}: {error.strerror}" if error.strerror else error
        raise NotVerifiable(f"{sentence(reason)} {_update_hint(spec)}") from None

    if status != (file.size, file.mtime_ns):
        raise NotVerifiable(
            f"{printable(file.path)} has changed since it was counted. {_update_hint(spec)}"
        )


def _update_hint(spec: JobSpec) -> str:
    if fixed_reason(spec):
        return "Start a new stream to count the current files."
    return f"Run `fab start-job --update --name {spec.name}` to update the counts."


def compare(
    store: ResultStore, spec: JobSpec, expected: Mapping[str, int], limit: int
) -> ComparisonReply:
    """Compare a replica's counts with the expected counts.

    This checks three sources: the sum of the per-split counts ("merged"), the sorted set of totals
    ("published") and the record of how many words that set contains ("extent"). If the job
    publishes only its top words, the set must contain exactly those words. At most ``limit``
    differences are listed.
    """
    merged = dict(_merged(store, spec).items()) if spec.has_deltas else None
    published = dict(store.published())
    top = _most_frequent(expected, spec.publish) if spec.publish else expected
    expected_extent = Extent(len(top), len(expected), spec.publish)
    extent = store.extent() or Extent(0, 0, 0)  # nothing has been published

    differences = _differences("extent", expected_extent._asdict(), extent._asdict())
    if merged is not None:
        differences += _differences("merged", expected, merged)
    differences += _differences("published", top, published)

    return ComparisonReply(
        merged=None if merged is None else len(merged),
        published=len(published),
        different=len(differences),
        differences=differences[:limit],
    )


def _differences(
    source: str, expected: Mapping[str, int], actual: Mapping[str, float]
) -> list[list[str | int | float]]:
    """Return [source, word, expected count, actual count] for each wrong count, sorted by word."""
    wrong = [word for word, count in expected.items() if actual.get(word, 0) != count]
    unexpected = [word for word, count in actual.items() if count and word not in expected]
    return [
        [source, word, expected.get(word, 0), actual.get(word, 0)]
        for word in sorted(wrong + unexpected)
    ]


def compare_table(store: ResultStore, spec: JobSpec, path: Path, limit: int) -> ComparisonReply:
    """Like `compare`, but stream the expected counts from a table (wc/verify/count_table.py).

    The whole table is loaded into memory only if there are differences.
    """
    with path.open("rb") as table:
        if answer := _without_differences(store, spec, count_table.columns(table)):
            return answer
        table.seek(0)
        return compare(store, spec, count_table.to_counter(count_table.columns(table)), limit)


def _without_differences(
    store: ResultStore, spec: JobSpec, table: Iterable[count_table.Columns]
) -> ComparisonReply | None:
    """Check quickly for the common case in which all counts match.

    Returns a result in the same format as `compare`, or None if a full comparison is needed.
    """
    merged = _merged(store, spec) if spec.has_deltas else None
    published = dict(store.published())
    extent = store.extent()

    # ``table`` holds the expected counts. In a single pass, compare them with the replica's merged
    # counts, and collect the most frequent words, which the replica should have published.
    cutoff = _publishing_cutoff(published, spec.publish)
    expected_top: dict[str, int] = {}
    distinct = 0
    for words, counts in table:
        if merged is not None and list(map(merged.get, words)) != counts:
            return None
        expected_top |= _at_or_above(cutoff, words, counts)
        distinct += len(words)

    if merged is not None and len(merged) != distinct:  # the replica has extra words
        return None

    # The extent records how many of the words were published.
    expected_extent = Extent(len(expected_top), distinct, spec.publish)
    if extent != expected_extent:
        return None

    has_limit = spec.publish > 0
    if has_limit and len(published) > spec.publish:
        return None
    if published != expected_top:
        return None

    return ComparisonReply(
        merged=None if merged is None else distinct,
        published=len(published),
        different=0,
        differences=[],
        digest=_digest(merged, published, extent),
    )


def _publishing_cutoff(published: Mapping[str, float], limit: int) -> tuple[float, str]:
    """Return the count and the word below which nothing belongs in the sorted set."""
    is_full = 0 < limit <= len(published)
    if not is_full:
        return 0, ""
    return min(zip(published.values(), published, strict=True))


def _at_or_above(cutoff: tuple[float, str], words: list[str], counts: list[int]) -> dict[str, int]:
    """Return the words that rank at least as high as ``cutoff``, by count and then by word."""
    lowest_count, lowest_word = cutoff
    return {
        word: count
        for word, count in zip(words, counts, strict=True)
        if count >= lowest_count and (count > lowest_count or word >= lowest_word)
    }


def digest(store: ResultStore, spec: JobSpec) -> str:
    """Return a SHA-256 of every word and count that `compare` would read from a replica."""
    merged = _merged(store, spec) if spec.has_deltas else None
    return _digest(merged, dict(store.published()), store.extent())


def stored_digest(store: ResultStore, spec: JobSpec) -> str:
    """Return a SHA-256 of the data from which `compare` would compute a replica's counts.

    Replicas with the same digest have the same counts. The reverse is not true, because one of them
    may have been compacted further.
    """
    state = hashlib.sha256(msgspec.json.encode([dict(store.published()), store.extent()]))
    for origin in spec.origins:
        dots, base = store.base(origin)
        deltas = _checksums(store.delta_seqs(origin), partial(store.stored_deltas, origin))
        retracted = list(bitmap.members(dots.retracted))
        negatives = _checksums(retracted, partial(store.negatives, origin))
        state.update(msgspec.json.encode([dots, xxh3_128_digest(base or b""), deltas, negatives]))
    return state.hexdigest()


def _checksums(seqs: list[int], fetch: Fetch) -> dict[int, bytes]:
    """Hash the deltas that the replica has, rather than trusting the checksums in their headers."""
    deltas = chain.from_iterable(batches(seqs, fetch))
    return {seq: xxh3_128_digest(delta) for seq, delta in deltas}


def _digest(merged: Tally | None, published: Mapping[str, float], extent: Extent | None) -> str:
    state = hashlib.sha256(msgspec.json.encode([published, extent]))
    state.update(b"" if merged is None else merged.pack())
    return state.hexdigest()


def _merged(store: ResultStore, spec: JobSpec) -> Tally:
    view = View(spec.origins)
    view.refresh(store)
    return view.tally


def _most_frequent(counts: Mapping[str, int], limit: int) -> dict[str, int]:
    """Return the ``limit`` most frequent words, breaking ties in the same way as ZREVRANGE."""
    # Python compares strings by code point, which is the order of their UTF-8 bytes.
    top = heapq.nlargest(limit, zip(counts.values(), counts, strict=True))
    return {word: count for count, word in top}


def read_expected(path: Path) -> Counter[str]:
    """Read the file of expected counts, which combines the recounts from all hosts."""
    return Counter(json.loads(path.read_bytes()))
