"""Requests that read a job's counts from a replica, or verify them."""

from collections.abc import Iterator
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal, TypedDict

from msgspec import Struct

from wc.protocol.replies import RepairResult, TopWords, Words
from wc.protocol.verification import ComparisonReply, RecountReply, Uncounted
from wc.requests.replica_requests import ReadRepair
from wc.requests.word_count_request import JobOrLatest, R, Stdin, WordCountRequest

if TYPE_CHECKING:
    from wc.backends.redis.result_store import ResultStore
    from wc.jobs.manifests.manifest import Manifest
    from wc.jobs.spec import JobSpec
    from wc.protocol.tsv_chunks import TsvChunk
    from wc.requests.local_host import LocalHost

Limit = Annotated[int, "Number of words, or 0 for all (default: 10)."]


class _TopRequest(WordCountRequest[R]):
    job: JobOrLatest = ""
    limit: Limit = 10
    repair: Annotated[bool, "Run read repair first."] = False

    def _repair_if_asked(self, host: "LocalHost", job: str) -> RepairResult | None:
        return ReadRepair(job=job).run(host) if self.repair else None


class ReadTop(_TopRequest[TopWords], command="top"):
    """List a job's most frequent words."""

    def run(self, host: "LocalHost") -> TopWords:
        from wc.queries.word_counts import top

        store, spec = host.job(self.job)
        repair = self._repair_if_asked(host, spec.name)

        reply = top(store, spec, self.limit)
        reply["host"] = host.replica.name
        if repair:
            reply["repair"] = repair
        return reply


class TopHeader(TopWords):
    """The job's state and the number of words that follow. ``words`` is empty."""

    rows: int


def _header(
    host: "LocalHost", state: TopWords, rows: int, repair: RepairResult | None
) -> TopHeader:
    header: TopHeader = {**state, "host": host.replica.name, "rows": rows}
    if repair:
        header["repair"] = repair
    return header


class WordGroup(TypedDict):
    count: int
    words: list[str]


class StreamTop(_TopRequest[Iterator[Any]], command="top"):
    """Like ReadTop, but send the words in groups so that a long list is never held in memory."""

    groups: Annotated[
        Literal[True], "Print a header, and then one line per group of words that share a count."
    ]

    def run(self, host: "LocalHost") -> Iterator[TopHeader | WordGroup]:
        from wc.queries.word_counts import top_groups

        store, spec = host.job(self.job)
        repair = self._repair_if_asked(host, spec.name)

        state, rows, groups = top_groups(store, spec, self.limit)
        yield _header(host, state, rows, repair)
        for count, words in groups:
            yield WordGroup(count=count, words=words)


class StreamTsv(_TopRequest[Iterator[Any]], command="top"):
    """Like StreamTop, but format the words on the host, which is much faster."""

    tsv: Annotated[Literal[True], "Print a header, and then one line per compressed chunk of TSV."]
    raw: Annotated[bool, "With --tsv, write each chunk uncompressed, after its size."] = False

    def run(self, host: "LocalHost") -> Iterator["TopHeader | TsvChunk | bytes"]:
        from wc.protocol import tsv_chunks
        from wc.queries.word_counts import top_tsv

        store, spec = host.job(self.job)
        repair = self._repair_if_asked(host, spec.name)

        state, rows, chunks = top_tsv(store, spec, self.limit)
        yield _header(host, state, rows, repair)
        yield from tsv_chunks.encode(chunks, raw=self.raw)


class CountWords(WordCountRequest[Words], command="count"):
    """Look up the counts of specific words. Reads a JSON list of words from stdin."""

    words: Annotated[list[str], Stdin.JSON]
    job: JobOrLatest = ""

    def run(self, host: "LocalHost") -> Words:
        from wc.queries.word_counts import count

        store, spec = host.job(self.job)
        return count(store, spec, self.words) | {"host": host.replica.name}


class SnapshotReply(Struct):
    """For each origin, ``dots`` and ``retracted`` have hexadecimal bitmaps of its splits."""

    host: str
    job: str
    dots: dict[str, str]
    retracted: dict[str, str]
    words: dict[str, int]


class ReadSnapshot(WordCountRequest[SnapshotReply], command="snapshot", timeout=10):
    """Report which splits this replica has, and its most frequent words."""

    job: JobOrLatest = ""
    limit: Limit = 10

    def run(self, host: "LocalHost") -> SnapshotReply:
        from wc.queries.word_counts import top

        store, spec = host.job(self.job, wait=False)
        dot_sets = {origin: store.dot_sets(origin) for origin in spec.origins}
        return SnapshotReply(
            host=host.name,
            job=spec.name,
            dots={origin: dots.applied.hex() for origin, dots in dot_sets.items()},
            retracted={origin: dots.retracted.hex() for origin, dots in dot_sets.items()},
            words=dict(top(store, spec, self.limit)["words"]),
        )


class Recount(WordCountRequest[RecountReply], command="recount", timeout=None):
    """Recount a host's input files and write the result to a file. Reports the bytes read."""

    out: Annotated[str, "JSON file to write."]
    job: JobOrLatest = ""
    origin: Annotated[str, "Count another host's files instead."] = ""
    sum: Annotated[
        tuple[str, ...], "Count these hosts' files, and write the totals as JSON lines."
    ] = ()

    def run(self, host: "LocalHost") -> RecountReply:
        from wc.verify import compare

        store, spec = host.job(self.job)
        out = Path(self.out)

        def inputs_of(origin: str) -> "tuple[Manifest, bytes]":
            manifest = self._manifest_of(origin, host, store, spec)
            # The splits that a stream has dropped are recorded only on the replicas.
            dropped_splits = store.dot_sets(origin).retracted
            return manifest, dropped_splits

        if origins_to_sum := self.sum:
            inputs = map(inputs_of, origins_to_sum)
            return compare.recount_table(inputs, spec, out, host.report)

        manifest, dropped_splits = inputs_of(self.origin or host.name)
        return compare.recount(manifest, spec, out, host.report, dropped_splits)

    def _manifest_of(
        self, origin: str, host: "LocalHost", store: "ResultStore", spec: "JobSpec"
    ) -> "Manifest":
        """Return an origin's manifest from this host's disk, or else from its replica."""
        from wc.jobs.manifests import manifest_file

        # This host's manifest is on its disk, unless the host was rebuilt after the job started.
        folder = host.folder(spec.name)
        if origin == host.name and folder.manifest_path.exists():
            return folder.manifest()

        copy = store.manifest_copy(origin)
        if copy is None:
            raise ValueError(f"This host has no copy of {origin}'s manifest.")
        manifest = manifest_file.unpack(copy.packed)

        status = store.status([origin]).origins[origin]
        is_current = copy.revision == status.revision and manifest.total == status.total
        if self.sum and not is_current:
            # After this error, the controller asks each origin to count its own files.
            raise ValueError(f"This host's copy of {origin}'s manifest is out of date.")
        return manifest


class UncountedReply(Struct):
    files: dict[str, Uncounted]


class FindUncounted(WordCountRequest[UncountedReply], command="uncounted", timeout=None):
    """List the files that match a job's input, but that no manifest on this host includes."""

    job: JobOrLatest = ""

    def run(self, host: "LocalHost") -> UncountedReply:
        from wc.verify import uncounted

        store, spec = host.job(self.job)
        planned_paths = _planned_paths(host, store, spec)
        if listed_at := host.folder(spec.name).listed():
            return UncountedReply(uncounted.find(spec.input, planned_paths, listed_at))

        # The time of the listing is unknown, so use the job's creation time instead.
        files = uncounted.find(spec.input, planned_paths, spec.created)

        # The listing came earlier, so a "missed" file may have arrived in between.
        for path, verdict in files.items():
            if verdict == "missed":
                files[path] = "unclear"
        return UncountedReply(files)


def _planned_paths(host: "LocalHost", store: "ResultStore", spec: "JobSpec") -> list[str]:
    """Return the paths in a job's manifests, except for files that are local to other hosts.

    Retracted files are included, because the user has left them out on purpose.
    """
    from wc.inputs.storage import is_url
    from wc.jobs.manifests import manifest_file
    from wc.jobs.manifests.manifest import files_of

    folder = host.folder(spec.name)
    planned: list[str] = []
    for origin in spec.origins:
        if origin == host.name and folder.manifest_path.exists():
            manifest = folder.manifest()
        elif copy := store.manifest_copy(origin):
            manifest = manifest_file.unpack(copy.packed)
        else:
            continue

        files = chain.from_iterable(map(files_of, manifest.entries))
        paths = (file.path for file in files)
        sees_same_files = spec.shared or origin == host.name
        if sees_same_files:
            planned.extend(paths)
        else:  # only a URL means the same file on both hosts
            planned.extend(filter(is_url, paths))
    return planned


class DigestReply(Struct):
    digest: str


class DigestCounts(WordCountRequest[DigestReply], command="digest-counts", timeout=None):
    """Add up this replica's counts, and report a SHA-256 of them and of the published words."""

    job: JobOrLatest = ""
    as_stored: Annotated[
        bool, "Hash the counts without adding them up. This is faster, but compaction changes it."
    ] = False

    def run(self, host: "LocalHost") -> DigestReply:
        from wc.verify import compare

        store, spec = host.job(self.job)
        if self.as_stored:
            return DigestReply(compare.stored_digest(store, spec))
        return DigestReply(compare.digest(store, spec))


class CompareCounts(WordCountRequest[ComparisonReply], command="compare", timeout=None):
    """Compare this replica with the expected counts, word by word."""

    expected: Annotated[str, "JSON file of expected counts."]
    job: JobOrLatest = ""
    limit: Annotated[int, "Number of differences to list."] = 10
    table: Annotated[bool, "Read the file as JSON lines."] = False

    def run(self, host: "LocalHost") -> ComparisonReply:
        from wc.verify import compare

        store, spec = host.job(self.job)
        path = Path(self.expected)
        if self.table:
            reply = compare.compare_table(store, spec, path, self.limit)
        else:
            reply = compare.compare(store, spec, compare.read_expected(path), self.limit)
        reply.host = host.name
        return reply
