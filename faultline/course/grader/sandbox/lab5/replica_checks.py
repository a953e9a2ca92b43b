"""Read and repair a submission's replicas, and end the test if they are wrong.

These checks only follow each file's marker, and compare the replicas with each other. The
controller checks every word afterwards, because it knows the expected counts.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from faultline.course.grader.sandbox.lab5.cluster import HOSTS, Cluster, Failed, ReplicaCounts
from faultline.course.grader.sandbox.lab5.driver_process import Reply
from faultline.course.lab_contract import SETTLE_SECONDS, TOP_WORDS

#: What a driver's `get_top_words` returns: (word, count) pairs, or the `repr` of anything else.
TopWords = Sequence[tuple[str, int]] | str


class WrongCounts(Failed):
    """Raised if the replicas are wrong. The controller explains how, so the message is optional."""


class Replicas:
    """The counts on each host, as they were last read. See `Outcome` for the other attributes."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.counts: ReplicaCounts = {}
        self.stage = "Without any fault or repair"
        self.top_error = ""
        self.have_diverged = False

    def observe(self, stage: str) -> int:
        """Check that every file is on a server, once. Return how many copies are missing."""
        self.stage = stage
        if not self._cluster.wait(self._is_any_file_lost, SETTLE_SECONDS):
            raise WrongCounts

        self.have_diverged |= not are_equal(self.counts)
        return self._missing_copies()

    def have_converged(self) -> bool:
        """Return whether all replicas are equal and contain every file."""
        return self._settle() and self._agree_in_isolation()

    def repair(self, host: str, stage: str = "") -> Reply:
        """Run read repair on one host, and check that it leaves every replica correct."""
        self.stage = stage or f"After read repair on {host}"
        self._cluster.note(f"read repair on {host}")
        traffic_before = self._cluster.network.traffic()
        reply = self._cluster.top_words(host, repair=True)

        # Workers may finish the repair after the call returns, so measure until the replicas agree.
        # Only the readers run meanwhile, and each of them stays on its own host.
        has_settled = self._settle()
        traffic = self._cluster.network.traffic() - traffic_before
        if not (has_settled and self._agree_in_isolation()):
            raise WrongCounts(self._diagnose_repair(host))

        self.check_top(reply.result)
        return replace(reply, traffic=traffic)

    def check_top(self, top: TopWords) -> None:
        """Record an error unless ``top`` lists the most frequent words of the replicas."""
        if not _lists_most_frequent_words(top, self.counts[HOSTS[0]]):
            self.top_error = (
                "get_top_words(n) must return the n most frequent words as (word, count) pairs, in "
                f"descending order, but get_top_words({TOP_WORDS}) returned {top!r:.200}"
            )

    def _read(self) -> None:
        """Read every replica, and raise WrongCounts if a server has counted a file repeatedly."""
        self.counts = self._cluster.read_counts()
        if any(max(self._times_counted(file)) > 1 for file in self._cluster.added):
            raise WrongCounts

    def _times_counted(self, file: str) -> list[int]:
        """Return how often each server has counted a file."""
        marker, occurrences = self._cluster.task.markers[file]
        return [counts.get(marker, 0) // occurrences for counts in self.counts.values()]

    def _missing_copies(self) -> int:
        return sum(self._times_counted(file).count(0) for file in self._cluster.added)

    def _is_any_file_lost(self) -> bool:
        self._read()
        return not all(any(self._times_counted(file)) for file in self._cluster.added)

    def _need_repair(self) -> bool:
        self._read()
        return self._missing_copies() > 0 or not are_equal(self.counts)

    def _settle(self) -> bool:
        """Wait briefly for the replicas to be complete and equal, and return whether they are."""
        return self._cluster.wait(self._need_repair, SETTLE_SECONDS)

    def _agree_in_isolation(self) -> bool:
        # Isolate the hosts, so that a reader cannot fill in gaps from another server.
        with self._cluster.isolated(HOSTS):
            return not self._need_repair()

    def _diagnose_repair(self, repaired_host: str) -> str:
        """Find out whether the replicas converge if read repair also runs on the other hosts."""
        if are_equal(self.counts):
            return ""

        counts_to_report = self.counts
        other_hosts = [host for host in HOSTS if host != repaired_host]
        try:
            for host in (*other_hosts, repaired_host):
                self._cluster.top_words(host, repair=True)
            still_need_repair = self._need_repair()
        except Failed:
            return ""
        finally:
            self.counts = counts_to_report

        if still_need_repair:
            return "Running read repair on every host did not copy them either."
        return (
            "The replicas converged only after read repair had run on every host, so it probably "
            "copies counts in one direction only. A single call must update all three servers."
        )


def are_equal(replicas: ReplicaCounts) -> bool:
    first, *others = replicas.values()
    return all(counts == first for counts in others)


def _lists_most_frequent_words(top: TopWords, counts: Mapping[str, int]) -> bool:
    """Return whether the result of `get_top_words()` is right. It may break ties in any order."""
    if isinstance(top, str):
        return False

    highest_counts = sorted(counts.values(), reverse=True)[:TOP_WORDS]
    with suppress(TypeError, ValueError, KeyError):  # it is malformed, or has an unknown word
        reported_counts = list(dict(top).values())
        actual_counts = [counts[word] for word, _ in top]
        return reported_counts == actual_counts == highest_counts
    return False
