"""A test job that is written directly to three replicas, without any drivers or workers."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from pathlib import Path

from tests.wc.support.cluster import Cluster
from wc.backends.redis.job_registry import JobRegistry
from wc.backends.redis.result_store import ResultStore
from wc.counts import delta
from wc.crdt.compaction import compact
from wc.crdt.delta_archive import Archive
from wc.crdt.merged_view import View, WordsView
from wc.crdt.read_repair import Repairer
from wc.jobs.spec import JobSpec

HOSTS = ("h1", "h2", "h3")
JOB, ORIGINS = "books", ("h1", "h2")
SPEC = JobSpec(JOB, "/x", "whitespace", "strict", 1, 1, ORIGINS, True, 1.0)


def content(seq: int) -> dict[str, int]:
    """Return the word counts of split number ``seq``."""
    return {"the": seq, f"w{seq % 7}": 1, f"only-{seq}": 2}


def packed(seq: int) -> bytes:
    return delta.pack(content(seq))


def total(seqs: Iterable[int], without: Iterable[int] = ()) -> dict[str, int]:
    """Add up the word counts of these splits."""
    counts: Counter[str] = Counter()
    for seq in set(seqs) - set(without):
        counts.update(content(seq))
    return dict(counts)


def look_up(store: ResultStore, words: list[str]) -> dict[str, int]:
    """Read the counts of a few words, without loading all the others."""
    view = WordsView(ORIGINS, words)
    view.refresh(store)
    return {word: view.tally.get(word) for word in words}


class ReplicatedJob:
    """One job on three replicas. Methods that take ``*hosts`` act on all three by default."""

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        self.cluster = cluster
        self.folder = folder
        self.replicas = cluster.replicas()
        self.archives = {}
        for host in HOSTS:
            (folder / host / JOB).mkdir(parents=True)
            self.archives[host] = Archive(folder / host / JOB)
            JobRegistry(cluster.client(host)).open(SPEC)

    def close(self) -> None:
        self.replicas.close()

    def store(self, host: str) -> ResultStore:
        return ResultStore(self.cluster.client(host), JOB)

    def apply(self, seqs: Iterable[int], *hosts: str, origin: str = "h1") -> None:
        deltas = [(seq, packed(seq)) for seq in seqs]
        for host in hosts or HOSTS:
            self.store(host).apply(origin, deltas)

    def retract(self, seqs: Iterable[int], *hosts: str) -> None:
        deltas = [(seq, packed(seq)) for seq in seqs]
        for host in hosts or HOSTS:
            self.store(host).retract("h1", deltas)

    def compact(self, *hosts: str) -> list[int | None]:
        """Compact each replica, and return how many splits were added to its bases."""
        return [
            compact(self.replicas.counter(JOB, self.archives[host]), host, ORIGINS)
            for host in hosts or HOSTS
        ]

    def wipe(self, *hosts: str) -> None:
        """Delete all data, as if Redis had been killed before its first checkpoint."""
        for host in hosts or HOSTS:
            self.cluster.client(host).flushall()

    def repair(self, host: str = "h1") -> int:
        """Run read repair with this host's archive, and return the number of splits copied."""
        return Repairer(self.replicas.counter(JOB, self.archives[host]), ORIGINS).run().copied

    def counts(self, host: str) -> dict[str, int]:
        """Return a replica's word counts, and check that looking up each word agrees with them."""
        view = View(ORIGINS)
        view.refresh(self.store(host))
        counts = dict(view.tally.items())
        assert look_up(self.store(host), [*counts, "absent"]) == counts | {"absent": 0}
        return counts

    def all_counts(self) -> list[dict[str, int]]:
        return [self.counts(host) for host in HOSTS]

    def digests(self) -> set[str]:
        return {self.store(host).status(ORIGINS).digest for host in HOSTS}
