"""Read and repair the replicas through the submission, and end the test if they are wrong."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from faultline.faults.network.topology import isolate
from faultline.grader.sandbox.replicated.cluster import HOSTS, Cluster, Failed
from faultline.grader.sandbox.replicated.driver_process import Reply
from faultline.grader.sandbox.replicated.network import ADDRESSES

#: How long the counts may take to appear on a server, in case they are written in the background.
SETTLE_SECONDS = 3.0
#: The number of words to ask `get_top_words` for.
TOP = 10


class WrongCounts(Failed):
    """Raised if the replicas are wrong. The controller explains how, so the message is optional."""


class Replicas:
    """The counts on each host, as they were last read. See `Outcome` for the other attributes."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.counts: dict[str, dict[str, int]] = {}
        self.stage = "Without any fault or repair"
        self.top_error = ""
        self.have_diverged = False

    def _read(self) -> list[list[int]]:
        """Read every replica, and return how often each server has counted each added file."""
        for name, host in self._cluster.hosts.items():
            host.reader.send("get_counts", ADDRESSES[name])
        for name, host in self._cluster.hosts.items():
            counts = self._cluster.reply(name, host.reader).result
            self.counts[name] = {str(word): int(n) for word, n in counts.items() if n}
        markers = [self._cluster.task.markers[name] for name in self._cluster.added]
        times = [
            [counts.get(word, 0) // number for counts in self.counts.values()]
            for word, number in markers
        ]
        if any(number > 1 for row in times for number in row):
            raise WrongCounts
        return times

    def _are_equal(self) -> bool:
        return all(counts == self.counts["h1"] for counts in self.counts.values())

    def _differ(self) -> bool:
        return not (all(map(all, self._read())) and self._are_equal())

    def observe(self, stage: str, *, is_counted: bool = True) -> int:
        """Check that no file was added twice, and return how many copies of files are missing.

        If ``is_counted`` is true, every file must be on at least one server.
        """
        self.stage = stage
        times: list[list[int]] = []

        def is_file_lost() -> bool:
            times[:] = self._read()
            return is_counted and not all(map(any, times))

        if not self._cluster.wait(is_file_lost, SETTLE_SECONDS):
            raise WrongCounts
        self.have_diverged |= not self._are_equal()
        return sum(row.count(0) for row in times)

    def have_converged(self) -> bool:
        """Return whether all replicas are equal and contain every file."""
        if not self._cluster.wait(self._differ, SETTLE_SECONDS):
            return False
        # Isolate the hosts, so that a reader cannot fill in gaps from another server.
        self._cluster.cut(isolate(HOSTS, HOSTS), is_noted=False)
        result = not self._differ()
        self._cluster.heal()
        return result

    def repair(self, host: str, stage: str = "") -> Reply:
        """Run read repair on one host, and check that it leaves every replica correct."""
        self.stage = stage or f"After read repair on {host}"
        self._cluster.note(f"read repair on {host}")
        reply = self._cluster.call(host, "get_top_words", TOP, True)
        if not self.have_converged():
            raise WrongCounts(self._diagnose(host))
        self.check_top(reply.result)
        return reply

    def _diagnose(self, repaired: str) -> str:
        """Find out whether the replicas converge if read repair also runs on the other hosts."""
        counts = dict(self.counts)
        try:
            if self._are_equal():
                return ""
            for host in (*(name for name in HOSTS if name != repaired), repaired):
                self._cluster.call(host, "get_top_words", TOP, True)
            if not self._differ():
                return (
                    "The replicas converged only after read repair had run on every host, so it "
                    "probably copies counts in one direction only. A single call must update all "
                    "three servers."
                )
            advice = "Running read repair on every host did not copy them either."
            if self._cluster.task.fault in ("killed", "repairs"):  # these tests interrupt writes
                advice += (
                    " One possible cause is that a server marks a file as done in one step and "
                    "adds its counts in another, so that a fault in between hides the file."
                )
            return advice
        except Failed:
            return ""
        finally:
            self.counts = counts

    def check_top(self, top: Any) -> None:
        """Record an error unless ``top`` lists the most frequent words of the replicas."""
        counts = self.counts["h1"]
        highest = sorted(counts.values(), reverse=True)[:TOP]
        with suppress(TypeError, ValueError, KeyError):
            if [counts[word] for word, _ in top] == [*dict(top).values()] == highest:
                return
        self.top_error = (
            "get_top_words(n) must return the n most frequent words as (word, count) pairs, in "
            f"descending order, but get_top_words({TOP}) returned {top!r:.200}"
        )
