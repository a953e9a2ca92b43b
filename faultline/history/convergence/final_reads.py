"""Rules about final reads, which show the state of a set or counter after the last update."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from functools import cached_property
from itertools import takewhile
from operator import attrgetter

from faultline.history.circumstances import NO_RECOVERY, STOPPED_CLIENTS
from faultline.history.convergence import convergence_messages
from faultline.history.convergence.convergence_messages import StaleRead
from faultline.history.findings import Finding
from faultline.history.followers import Roles
from faultline.history.key_history import Key
from faultline.history.messages import final_read_failed as describe_failed_reads
from faultline.history.operation import (
    FAIL,
    OK,
    READS,
    UNKNOWN,
    Operation,
    by_begin,
    by_end,
    grouped,
)


def late_reads(operations: Sequence[Operation]) -> dict[str, list[Operation]]:
    """Return each client's reads that started after every update had ended, in order."""
    updates = (use for use in operations if use.kind not in READS and use.result != FAIL)
    last_update = max(map(by_end, updates), default=-math.inf)
    reads = [read for read in operations if read.began > last_update and read.kind in READS]
    return grouped(sorted(reads, key=by_end), attrgetter("process"))


class ReplicatedKey(Key):
    """A set or a counter. Each client is assumed to use one replica of it."""

    @cached_property
    def late_reads(self) -> dict[str, list[Operation]]:
        """The late reads of each client. The setup's reads come before the faults."""
        by_process = late_reads(self.operations)
        is_setup = self.circumstances.is_setup
        return {name: reads for name, reads in by_process.items() if not is_setup(reads[0])}

    @cached_property
    def final_reads(self) -> list[Operation]:
        """The last late read of each client, if it succeeded."""
        return [reads[-1] for reads in self.late_reads.values() if reads[-1].result == OK]

    @cached_property
    def earlier_reads(self) -> list[Operation]:
        """The reads that are allowed to be stale, in order of completion."""
        final_reads = {id(read) for read in self.final_reads}
        return sorted((read for read in self.reads if id(read) not in final_reads), key=by_end)

    def stalest_read(self) -> StaleRead | None:
        """Return the earlier read that lacked the most acknowledged updates, if that is known."""
        return None

    @cached_property
    def clients_without_late_read(self) -> dict[str, list[Operation]]:
        """The operations of each client that did not try to read after the last update, in order.

        A read by any of a client's threads counts for the client.
        """
        client_of = self.circumstances.client_of
        finished = {client_of(reads[-1]) for reads in self.late_reads.values()}
        operations = [use for use in self.operations if use.process not in self.late_reads]
        operations = [use for use in operations if not self.circumstances.is_setup(use)]
        by_client = grouped(sorted(operations, key=by_begin), client_of)
        return {name: by_client[name] for name in by_client if name not in finished}

    @cached_property
    def unfinished_readers(self) -> list[str]:
        """The clients that read the key earlier on, but did not try after the last update."""
        return [
            name
            for name, operations in self.clients_without_late_read.items()
            if any(map(_is_attempt_to_read, operations)) and not self._was_renamed(name)
        ]

    def _was_renamed(self, client: str) -> bool:
        """Return True if a client ended with a timeout, and a new client appeared afterwards.

        This is how Jepsen records a client that goes on after a timeout.
        """
        last = self.clients_without_late_read[client][-1]
        if client in self.circumstances.clients or last.result != UNKNOWN:
            return False
        return self._arrival_of_last_client >= last.ended

    @cached_property
    def _arrival_of_last_client(self) -> float:
        by_client = grouped(self.operations, attrgetter("process"))
        return float(max(min(map(by_begin, operations)) for operations in by_client.values()))


def key_has_no_final_read(key: ReplicatedKey) -> Iterator[Finding]:
    """Report a key that no client read successfully at the end."""
    if not key.final_reads:
        yield Finding.unknown(
            convergence_messages.key_has_no_final_read(key, was_tried=bool(key.late_reads))
        )


def final_read_failed(key: ReplicatedKey) -> Iterator[Finding]:
    """Report the clients whose final read failed, although another client's succeeded.

    This is only a note if these clients may use followers, or their servers refuse to start.
    """
    failed = [reads[-1] for reads in key.late_reads.values() if reads[-1].result != OK]
    if not failed or not key.final_reads:
        return
    reason = describe_failed_reads(key.name, failed)
    clients = [read.process for read in failed if not key.circumstances.is_stranded(read.process)]
    if all(_may_use_a_follower(key, client) for client in clients):
        yield Finding.note(reason)
    else:
        yield Finding.unknown(reason, waived_by=NO_RECOVERY)


def reader_made_no_final_read(key: ReplicatedKey) -> Iterator[Finding]:
    """Report the clients that read a key, but not after the last update."""
    if key.final_reads and key.unfinished_readers:
        reason = convergence_messages.no_final_read(key, key.unfinished_readers)
        yield Finding.unknown(reason, waived_by=STOPPED_CLIENTS)


def earlier_reads_may_be_stale(key: ReplicatedKey) -> Iterator[Finding]:
    """Note how many reads did not have to be up to date, and whether one of them was not."""
    count = len(key.earlier_reads)
    if not count:
        return
    stalest = key.stalest_read()
    reason = convergence_messages.earlier_reads_may_be_stale(key.name, count, stalest)

    # Only one key gets the note, so rank any stale read above any number of other reads.
    size = stalest.missing if stalest else -1 / count
    yield Finding.note(reason, subject="stale reads", size=size)


FINAL_READ_RULES = (key_has_no_final_read, final_read_failed, reader_made_no_final_read)


def _is_attempt_to_read(operation: Operation) -> bool:
    """Return True for any read but a refused one. A follower has nothing to show its client."""
    return operation.kind in READS and not operation.was_refused


def _may_use_a_follower(key: ReplicatedKey, client: str) -> bool:
    """Return True if a client was being refused even before its late reads, as by a follower."""
    operations = [operation for operation in key.operations if operation.process == client]
    operations.sort(key=by_begin)
    count = len(key.late_reads[client]) + 1
    refusals = list(takewhile(attrgetter("was_refused"), reversed(operations)))
    if len(refusals) < min(count, len(operations)):
        return False
    return Roles(key.operations, key.circumstances).explain(refusals[::-1])
