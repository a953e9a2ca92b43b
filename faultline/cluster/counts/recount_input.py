"""Count a job's input again on the hosts, to find the counts that `fab verify` should expect."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import partial

import msgspec

from faultline.cluster.jobs.job_lookup import JobError
from faultline.cluster.wc_client.job_hosts import HostError, HostFile, JobHosts, host_file
from faultline_common.protocol.messages import Progress
from faultline_common.reporting.formats import format_size
from provision.connect.agent import AgentError
from provision.connect.hosts import results_or_raise
from provision.inventory.schema import LOCAL, Host
from wc.jobs.spec import JobSpec
from wc.requests.word_requests import Recount
from wc.verify import count_table

#: Recounted words (see wc/verify/count_table.py), as bytes or in a file that all hosts can read.
Table = bytes | HostFile


@dataclass(frozen=True)
class ExpectedCounts:
    """The result of a recount."""

    table: Table
    distinct_words: int
    total_words: int


@dataclass
class InputRecount:
    """Recounts a job's input on the hosts in ``readers``.

    Each reader recounts the files that it queued for the job. The first reader also stands in for
    any origin (a host that queued files) that is not a reader.

    ``report`` is called with progress messages, which mention ``input_bytes`` if it is known.
    """

    cluster: JobHosts
    spec: JobSpec
    readers: Sequence[Host]
    input_bytes: int | None
    report: Callable[[str], None]
    _bytes_read: dict[str, int] = field(default_factory=dict, init=False)  # by origin

    def run(self, cleanup: ExitStack) -> ExpectedCounts:
        """Recount the input. If the table is a file, it exists until ``cleanup`` is closed.

        Raises HostError if a reader fails, or JobError if only a lost host had some of the files.
        """
        if self._are_hosts_local:
            table = cleanup.enter_context(host_file(self.cluster, self.readers[0], "recount"))
            # This fails if a manifest is missing. Fall back to the slower method, which also
            # reports real errors.
            with suppress(HostError):
                return self._recount_on_first_reader(table)

        return self._recount_on_each_reader()

    @property
    def _are_hosts_local(self) -> bool:
        return self.cluster.inventory.cluster.connection in LOCAL

    def _recount_on_first_reader(self, table: HostFile) -> ExpectedCounts:
        """Have one host recount the whole input into ``table``.

        Local hosts share the same files and cores. Using more of them would only waste memory,
        because each would hold its own copy of most words.
        """
        request = Recount(job=self.spec.name, out=table.path, sum=self.spec.origins)
        show_progress = partial(self._show_progress, "all origins")
        reply = self.cluster.call(self.readers[0], request, on_progress=show_progress)
        return ExpectedCounts(table, reply.words, reply.tokens)

    def _recount_on_each_reader(self) -> ExpectedCounts:
        """Have each reader recount its share of the input, and add up the results here."""
        shares = results_or_raise(self.cluster.on_all(self._recount_share, self.readers))

        counts: Counter[str] = Counter()
        for share in shares.values():
            for origin_counts in share:
                counts.update(msgspec.json.decode(origin_counts))

        table = b"".join(count_table.lines(counts))
        return ExpectedCounts(table, len(counts), counts.total())

    def _recount_share(self, reader: Host) -> list[bytes]:
        """Return the counts, as JSON, of each origin that a reader is responsible for."""
        origins = [origin for origin in self.spec.origins if self._reader_of(origin) == reader]
        return [self._recount_origin(reader, origin) for origin in origins]

    def _reader_of(self, origin: str) -> Host:
        readers_by_name = {reader.name: reader for reader in self.readers}
        return readers_by_name.get(origin, self.readers[0])

    def _recount_origin(self, reader: Host, origin: str) -> bytes:
        """Recount the files that ``origin`` queued, and return their counts as JSON."""
        with host_file(self.cluster, reader, "recount") as counts_file:
            request = Recount(job=self.spec.name, out=counts_file.path, origin=origin)
            show_progress = partial(self._show_progress, origin)
            try:
                self.cluster.call(reader, request, on_progress=show_progress)
            except HostError as error:
                # A stand-in that was reachable but failed probably lacks the origin's files.
                is_stand_in = origin != reader.name
                was_reachable = isinstance(error.__cause__, AgentError)
                if is_stand_in and was_reachable and (reason := self.explain_lost_input()):
                    raise JobError(reason) from error
                raise

            return counts_file.get()

    def _show_progress(self, origin: str, bytes_read: Progress) -> None:
        """Note how many bytes have been recounted for one origin, and report the sum."""
        self._bytes_read[origin] = bytes_read.done

        progress = format_size(sum(self._bytes_read.values()))
        if self.input_bytes is not None:
            progress += f" of {format_size(self.input_bytes)}"
        self.report(f"recounting the input: {progress} read")

    def explain_lost_input(self) -> str:
        """Explain that some input was only on a host that is lost, or return "" if none was."""
        all_hosts_see_all_files = self.spec.shared or self._are_hosts_local
        if all_hosts_see_all_files:
            return ""

        reader_names = {reader.name for reader in self.readers}
        lost_origins = set(self.spec.origins) - reader_names
        if not lost_origins:
            return ""

        origin = min(lost_origins)
        is_in_inventory = any(host.name == origin for host in self.cluster.inventory.hosts)
        cause = "was excluded" if is_in_inventory else "is no longer in the inventory"
        return (
            f"The files on {origin} cannot be recounted, because {origin} {cause} and"
            f" {self.readers[0].name} does not have the same files. To count only the files that"
            " remain, start a new job."
        )
