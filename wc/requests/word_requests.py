"""Requests that read a job's counts from a replica, or verify them."""

from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal, TypedDict

from wc.protocol.replies import ComparisonReply, RecountReply, TopWords, Uncounted, Words
from wc.requests.replica_requests import ReadRepair
from wc.requests.word_count_request import JobOrLatest, R, Stdin, WordCountRequest

if TYPE_CHECKING:
    from wc.jobs.manifests.manifest import Manifest
    from wc.protocol.tsv_chunks import TsvChunk
    from wc.requests.local_host import LocalHost

Limit = Annotated[int, "Number of words, or 0 for all (default: 10)."]


class _TopRequest(WordCountRequest[R]):
    job: JobOrLatest = ""
    limit: Limit = 10
    repair: Annotated[bool, "Run read repair first."] = False


class ReadTop(_TopRequest[TopWords], command="top"):
    """List a job's most frequent words."""

    def run(self, host: "LocalHost") -> TopWords:
        from wc.queries.word_counts import top

        store, spec = host.job(self.job)
        repair = ReadRepair(job=spec.name).run(host) if self.repair else None
        reply = top(store, spec, self.limit) | {"host": host.replica.name}
        return reply | {"repair": repair} if repair else reply


class TopHeader(TopWords):
    """The job's state and the number of words that follow. ``words`` is empty."""

    rows: int


class WordGroup(TypedDict):
    count: int
    words: list[str]


class StreamTop(_TopRequest[Iterator[TopHeader | WordGroup]], command="top"):
    """Like ReadTop, but send the words in groups so that a long list is never held in memory."""

    groups: Annotated[
        Literal[True], "Print a header, and then one line per group of words that share a count."
    ]

    def run(self, host: "LocalHost") -> Iterator[TopHeader | WordGroup]:
        from wc.queries.word_counts import top_groups

        store, spec = host.job(self.job)
        repair = ReadRepair(job=spec.name).run(host) if self.repair else None
        state, rows, groups = top_groups(store, spec, self.limit)
        header: TopHeader = {**state, "host": host.replica.name, "rows": rows}
        yield header | {"repair": repair} if repair else header
        for count, words in groups:
            yield WordGroup(count=count, words=words)


class StreamTsv(_TopRequest[Iterator["TopHeader | TsvChunk | bytes"]], command="top"):
    """Like StreamTop, but format the words on the host, which is much faster."""

    tsv: Annotated[Literal[True], "Print a header, and then one line per compressed chunk of TSV."]
    raw: Annotated[bool, "With --tsv, write each chunk uncompressed, after its size."] = False

    def run(self, host: "LocalHost") -> Iterator["TopHeader | TsvChunk | bytes"]:
        from wc.protocol import tsv_chunks
        from wc.queries.word_counts import top_tsv

        store, spec = host.job(self.job)
        repair = ReadRepair(job=spec.name).run(host) if self.repair else None
        state, rows, chunks = top_tsv(store, spec, self.limit)
        header: TopHeader = {**state, "host": host.replica.name, "rows": rows}
        yield header | {"repair": repair} if repair else header
        yield from tsv_chunks.encode(chunks, raw=self.raw)


class CountWords(WordCountRequest[Words], command="count"):
    """Look up the counts of specific words. Reads a JSON list of words from stdin."""

    words: Annotated[list[str], Stdin.JSON]
    job: JobOrLatest = ""

    def run(self, host: "LocalHost") -> Words:
        from wc.queries.word_counts import count

        return count(*host.job(self.job), self.words) | {"host": host.replica.name}


class SnapshotReply(TypedDict):
    """``dots`` has a hexadecimal bitmap of the applied splits for each origin."""

    host: str
    job: str
    dots: dict[str, str]
    words: dict[str, int]


class ReadSnapshot(WordCountRequest[SnapshotReply], command="snapshot", timeout=10):
    """Report which splits this replica has, and its most frequent words."""

    job: JobOrLatest = ""
    limit: Limit = 10

    def run(self, host: "LocalHost") -> SnapshotReply:
        from wc.queries.word_counts import top

        store, spec = host.job(self.job, wait=False)
        dots = {origin: store.dot_sets(origin).applied.hex() for origin in spec.origins}
        words = dict(top(store, spec, self.limit)["words"])
        return {"host": host.name, "job": spec.name, "dots": dots, "words": words}


class Recount(WordCountRequest[RecountReply], command="recount", timeout=None):
    """Recount a host's input files and write the result to a file. Reports the bytes read."""

    out: Annotated[str, "JSON file to write."]
    job: JobOrLatest = ""
    origin: Annotated[str, "Count another host's files instead."] = ""
    sum: Annotated[
        tuple[str, ...], "Count these hosts' files, and write the totals as JSON lines."
    ] = ()

    def run(self, host: "LocalHost") -> RecountReply:
        from wc.jobs.manifests import manifest_file
        from wc.verify import compare

        store, spec = host.job(self.job)

        def inputs(origin: str) -> "tuple[Manifest, bytes]":
            # A host that was replaced has its predecessor's name, but not its files.
            if origin == host.name and host.folder(spec.name).manifest_path.exists():
                manifest = host.folder(spec.name).manifest()
            elif copy := store.manifest_copy(origin):
                manifest = manifest_file.unpack(copy[1])
                sealed = store.status([origin]).origins[origin]
                if self.sum and (copy[0], manifest.total) != (sealed.revision, sealed.total):
                    raise ValueError(f"This host's copy of {origin}'s manifest is out of date.")
            else:
                raise ValueError(f"This host has no copy of {origin}'s manifest.")
            # The splits that a stream has dropped are recorded only on the replicas.
            return manifest, store.dot_sets(origin).retracted

        if self.sum:
            return compare.recount_table(map(inputs, self.sum), spec, Path(self.out), host.report)
        manifest, dropped = inputs(self.origin or host.name)
        return compare.recount(manifest, spec, Path(self.out), host.report, dropped)


class UncountedReply(TypedDict):
    files: dict[str, Uncounted]


class FindUncounted(WordCountRequest[UncountedReply], command="uncounted", timeout=None):
    """List the files that match a job's input, but that no manifest on this host includes."""

    job: JobOrLatest = ""

    def run(self, host: "LocalHost") -> UncountedReply:
        from wc.inputs.storage import is_url
        from wc.jobs.manifests import manifest_file
        from wc.jobs.manifests.manifest import files_of
        from wc.verify import uncounted

        store, spec = host.job(self.job)
        folder, known = host.folder(spec.name), list[str]()
        for origin in spec.origins:
            if origin == host.name and folder.manifest_path.exists():
                manifest = folder.manifest()
            elif copy := store.manifest_copy(origin):
                manifest = manifest_file.unpack(copy[1])
            else:
                continue
            # This includes the retracted files, which the user has left out on purpose.
            paths = (file.path for entry in manifest.entries for file in files_of(entry))
            known += paths if spec.shared or origin == host.name else filter(is_url, paths)
        files = uncounted.find(spec.input, known, folder.listed() or spec.created)
        if not folder.listed():  # A file may have arrived while the job was being planned.
            files |= {path: "unclear" for path, kind in files.items() if kind == "missed"}
        return {"files": files}


class DigestReply(TypedDict):
    digest: str


class DigestCounts(WordCountRequest[DigestReply], command="digest-counts", timeout=None):
    """Add up this replica's counts, and report a SHA-256 of them and of the published words."""

    job: JobOrLatest = ""
    as_stored: Annotated[
        bool, "Hash the counts without adding them up. This is faster, but compaction changes it."
    ] = False

    def run(self, host: "LocalHost") -> DigestReply:
        from wc.verify import compare

        if self.as_stored:
            return {"digest": compare.stored_digest(*host.job(self.job))}
        return {"digest": compare.digest(*host.job(self.job))}


class CompareCounts(WordCountRequest[ComparisonReply], command="compare", timeout=None):
    """Compare this replica with the expected counts, word by word."""

    expected: Annotated[str, "JSON file of expected counts."]
    job: JobOrLatest = ""
    limit: Annotated[int, "Number of differences to list."] = 10
    table: Annotated[bool, "Read the file as JSON lines."] = False

    def run(self, host: "LocalHost") -> ComparisonReply:
        from wc.verify import compare

        (store, spec), path = host.job(self.job), Path(self.expected)
        if self.table:
            reply = compare.compare_table(store, spec, path, self.limit)
        else:
            reply = compare.compare(store, spec, compare.read_expected(path), self.limit)
        return reply | {"host": host.name}
