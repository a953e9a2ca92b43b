"""The "backlog" test, in which one repair has to make up for a very long partition.

Nearly all of the files are counted on the busy host, which is cut off. The repair runs on the quiet
host, which has counted the rest. It must therefore fetch thousands of files, and also pass them on
to the idle host.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

from faultline.cluster.faults.network.topology import isolate
from faultline.course.grader.sandbox import installation, largest_job
from faultline.course.grader.sandbox.lab5.backlog_checker import BacklogChecker
from faultline.course.grader.sandbox.lab5.cluster import (
    HOSTS,
    Cluster,
    Failed,
    ReplicaCounts,
    Stuck,
    TimedOut,
)
from faultline.course.grader.sandbox.lab5.replica_checks import Replicas, are_equal
from faultline.course.lab_contract import (
    MAX_DISTINCT_WORDS,
    PATIENCE_SECONDS,
    SETTLE_SECONDS,
    STREAM,
)

FOLDER = Path("/backlog")
#: The usual time limits are multiplied by this, because a correct submission may need a round trip
#: for every word.
EXTRA_TIME_FACTOR = 4
#: Counting the entries of a long stream is expensive, so poll less often than usual.
POLL_SECONDS = 0.25


class BacklogMiscounted(Failed):
    """Raised if the replicas are wrong. The message is the whole explanation."""


class Unrecognizable(Failed):
    """Raised if the submission tokenizes so differently that we cannot find its files."""


def backlog(cluster: Cluster, replicas: Replicas, hosts: Sequence[str]) -> None:
    cluster.unused.clear()  # this test ignores --data
    cluster.patience_seconds = EXTRA_TIME_FACTOR * PATIENCE_SECONDS
    cluster.poll_seconds = POLL_SECONDS

    test = _Backlog(cluster, hosts)
    test.add_files()
    test.count_during_partition()
    replicas.have_diverged = test.have_diverged
    test.repair()


class _Backlog:
    """The steps of the test."""

    def __init__(self, cluster: Cluster, hosts: Sequence[str]) -> None:
        self._cluster = cluster
        self._busy_host, self._quiet_host, self._idle_host = hosts
        self._hosts_with_files = (self._busy_host, self._quiet_host)

        # A submission need only be able to read the kind of file that --data has.
        has_tweets = any(path.suffix == ".csv" for path in installation.input_files(cluster.task))
        suffix = ".csv" if has_tweets else ".txt"
        self._files = largest_job.generate(FOLDER, self._busy_host, self._quiet_host, suffix)
        self._checker = BacklogChecker(self._files)

        #: An explanation of lost files, if a stream turns out to have dropped entries.
        self._trimming = ""
        self._counts: ReplicaCounts = {}
        self.have_diverged = False

    def add_files(self) -> None:
        """Add every file before any worker runs, as if they arrived faster than they are read."""
        for host in self._hosts_with_files:
            paths = [file.path for file in self._files if file.host == host]
            self._cluster.add_paths(host, paths)
            self._cluster.note(f"{len(paths):,} files added on {host}")

            entries = self._cluster.hosts[host].redis.entries()
            if 0 < entries.left < len(paths):
                self._trimming = (
                    f"The stream {STREAM!r} on {host} kept only {entries.left:,} of the "
                    f"{len(paths):,} files that were added to it. Do not trim entries that have "
                    "not been acknowledged, as MAXLEN does."
                )

    def count_during_partition(self) -> None:
        """Count the files so that the idle host misses most of them, and check that none is lost.

        Connections are refused rather than ignored, or every file would cost a timeout.
        """
        cluster = self._cluster
        checkpoint = cluster.save_checkpoint(self._idle_host)
        cluster.note(f"checkpoint saved on {self._idle_host}")

        cluster.network.refuse(isolate(HOSTS, [self._busy_host]))
        cluster.note(f"{self._busy_host} cut off, with its connections refused")
        cluster.start_workers()

        has_finished = cluster.wait(self._is_counting, PATIENCE_SECONDS)
        if has_finished:
            cluster.finish(self._hosts_with_files)
            self._check_for_losses()
            cluster.heal()
        else:
            self._finish_without_partition(checkpoint)

    def _finish_without_partition(self, checkpoint: bytes) -> None:
        """Count the remaining files, and make the idle host miss them by rolling it back.

        A correct submission that pauses to retry each unreachable server could otherwise need an
        hour.
        """
        cluster = self._cluster
        cluster.heal()
        cluster.note(f"partition healed after {PATIENCE_SECONDS:g} s, with files still to count")
        try:
            cluster.finish(self._hosts_with_files)
        except TimedOut:
            raise
        except Stuck as stall:
            hint = f"One file has no words, and one has {MAX_DISTINCT_WORDS:,} distinct words."
            raise Stuck(f"{stall} {hint}") from None

        with cluster.rolled_back(self._idle_host, checkpoint):
            self._check_for_losses()

    def _is_counting(self) -> bool:
        self._cluster.check_workers(self._hosts_with_files)
        hosts = self._cluster.hosts.values()
        return any(host.redis.entries(max_unread=1).left for host in hosts)

    def _check_for_losses(self) -> None:
        loss = self._settle(self._checker.find_loss)
        self.have_diverged = not are_equal(self._counts)
        if not loss:
            return

        if self._trimming:
            raise BacklogMiscounted(self._trimming)
        if self._checker.is_unrecognizable(self._counts):
            raise Unrecognizable(
                "This test could not be graded, because the submission changes every word in its "
                "files. Fix the words test first."
            )
        raise BacklogMiscounted(f"After a long partition, and before any repair, {loss}")

    def repair(self) -> None:
        """Run read repair once, and check every word on every server."""
        cluster = self._cluster
        cluster.note(f"read repair on {self._quiet_host}")
        cluster.top_words(self._quiet_host, repair=True)

        mistake = self._settle(self._checker.find_mistake)
        if not mistake:
            # Isolate the hosts, so that a reader cannot fill in gaps from another server.
            with cluster.isolated(HOSTS):
                mistake = self._checker.find_mistake(cluster.read_counts())

        if mistake:
            stage = f"After a long partition and one read repair on {self._quiet_host}"
            raise BacklogMiscounted(f"{stage}, {mistake}")

    def _settle(self, find_mistake: Callable[[ReplicaCounts], str]) -> str:
        """Read the replicas until they are right or stop improving, and return the last mistake."""
        mistake = ""

        def read_progress() -> tuple[str, int] | None:
            nonlocal mistake
            self._counts = self._cluster.read_counts()
            mistake = find_mistake(self._counts)

            # A repair in the background may be busy with a file that the mistake does not mention.
            stored_words = sum(len(counts) for counts in self._counts.values())
            return (mistake, stored_words) if mistake else None

        self._cluster.wait(read_progress, EXTRA_TIME_FACTOR * SETTLE_SECONDS)
        return mistake
