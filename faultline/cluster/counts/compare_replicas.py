"""Compare a job's counts on each replica with a recount, for `fab verify`.

Comparing every word is slow, and replicas are normally identical, so only the first replica is
always compared word by word. If it is correct, so is any replica that stores the same bytes or,
failing that, whose counts add up to the same digest. The remaining replicas are then compared word
by word too.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from threading import Semaphore
from typing import cast

from faultline.cluster.counts.recount_input import Table
from faultline.cluster.wc_client.job_hosts import (
    HostError,
    HostFile,
    JobHosts,
    host_file,
)
from provision.inventory.schema import LOCAL, Host
from wc.protocol.verification import ComparisonReply
from wc.requests.word_requests import CompareCounts, DigestCounts


class ReplicaComparison:
    """Compares replicas with the ``expected`` counts, listing up to ``limit`` differences each."""

    def __init__(
        self, cluster: JobHosts, job: str, replicas: Sequence[Host], expected: Table, limit: int
    ) -> None:
        self._cluster = cluster
        self._job = job
        self._replicas = replicas
        self._expected = expected
        self._limit = limit

        # Each request loads a whole replica into memory, so limit how many run on one machine.
        if cluster.inventory.cluster.connection in LOCAL:
            self._request_slots = Semaphore(max(2, os.cpu_count() or 1))
        else:
            self._request_slots = Semaphore(len(replicas))

    def run(self) -> dict[str, ComparisonReply | HostError]:
        """Return the comparison or the error for each replica, by host name."""
        first = self._replicas[0]

        def compare_first_and_digest_others(host: Host) -> ComparisonReply | str:
            if host == first:
                return self._compare(host)
            return self._digest(host, as_stored=True)

        replies = self._cluster.on_all(compare_first_and_digest_others, self._replicas)
        first_result = cast(ComparisonReply | HostError, replies[first.name])
        unconfirmed = self._unconfirmed_replicas(first_result, stored_digests=replies)
        individual_results = self._cluster.on_all(self._compare, unconfirmed)

        # Every other replica is identical to the first, so it shares that result.
        return {name: individual_results.get(name, first_result) for name in replies}

    def _unconfirmed_replicas(
        self, first_result: ComparisonReply | HostError, stored_digests: Mapping[str, object]
    ) -> list[Host]:
        """Return the replicas after the first that still have to be compared word by word."""
        first, *others = self._replicas
        if not others:
            return []

        # A comparison only includes a digest if the replica is correct.
        if isinstance(first_result, HostError) or not first_result.digest:
            return others

        stored_differently = self._with_different_bytes(others, stored_digests, first)
        return self._with_different_counts(stored_differently, first_result.digest)

    def _with_different_bytes(
        self, hosts: list[Host], stored_digests: Mapping[str, object], correct_replica: Host
    ) -> list[Host]:
        """Return the hosts whose raw data may differ from that of ``correct_replica``."""
        # Ask for this digest only now that the replica has been found correct. An earlier digest
        # could be that of damaged data, which was repaired before the comparison read it.
        try:
            correct_digest = self._digest(correct_replica, as_stored=True)
        except HostError:
            return hosts

        return [host for host in hosts if stored_digests[host.name] != correct_digest]

    def _with_different_counts(self, hosts: list[Host], correct_digest: str) -> list[Host]:
        """Return the hosts whose counts are not known to add up to the correct digest."""
        digests = self._cluster.on_all(self._digest, hosts)
        return [host for host in hosts if digests[host.name] != correct_digest]

    def _digest(self, host: Host, *, as_stored: bool = False) -> str:
        """Return a digest of a replica's total counts or, with ``as_stored``, of its raw data."""
        with self._request_slots:
            reply = self._cluster.call(host, DigestCounts(job=self._job, as_stored=as_stored))
        return reply.digest

    def _compare(self, host: Host) -> ComparisonReply:
        """Compare one replica word by word."""
        with self._request_slots:
            return self._request_comparison(host, self._expected)

    def _request_comparison(self, host: Host, expected: Table) -> ComparisonReply:
        """Ask a host to compare its replica, uploading the ``expected`` counts if necessary."""

        def compare_with(file: HostFile) -> ComparisonReply:
            request = CompareCounts(
                job=self._job, limit=self._limit, expected=file.path, table=True
            )
            return self._cluster.call(host, request)

        if isinstance(expected, HostFile):
            return compare_with(expected)

        with host_file(self._cluster, host, "expected") as upload:
            upload.put(expected)
            return compare_with(upload)
