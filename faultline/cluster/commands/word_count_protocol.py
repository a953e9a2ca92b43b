"""What the commands need from a word count.

There are two: faultline's own (built_in_word_count.py), and a student's solution to the labs
(faultline/course/solution/). A command that works with both calls `word_count_of(self)`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from faultline.cluster.commands.option_groups import EngineChoice, JobChoice, StreamOptions
    from faultline.cluster.commands.option_types import File, Globs, Hosts, Number, Text
    from faultline.cluster.counts.verify import Verification
    from faultline.cluster.counts.words import Counts
    from faultline.cluster.faults.fault_report import FaultReport
    from faultline.cluster.faults.fault_results import HealResult
    from faultline.cluster.jobs.run_stream import EndedStream, StreamResult
    from faultline.cluster.jobs.start_job import JobResult
    from faultline.cluster.observe.run_commands import Timeline
    from faultline.cluster.replicas.connect import ConnectionDetails
    from faultline.cluster.replicas.repair_report import Repair
    from faultline_common.reporting.result import Listener, Result
    from provision.host import plan
    from provision.inventory.schema import Inventory
    from provision.step_reporter import Recap
    from wc.jobs.job_options import JobOptions


class WordCount(Protocol):
    """The operations behind the commands that work with any word count.

    The arguments are the options of the command of the same name, as the user gave them. An
    implementation validates them, and raises UsageError for an option that it does not support.
    """

    def provision(self, options: plan.Options, *, limit: Hosts) -> Result[Recap]:
        """Create or update the hosts, so that they run this word count."""

    def connect(self, *, host: Text) -> Result[ConnectionDetails]:
        """Say how to connect to a host's Redis server."""

    def start_job(
        self,
        job: JobChoice,
        engine: EngineChoice,
        options: JobOptions,
        *,
        top: Number,
        no_wait: bool,
    ) -> Result[JobResult]:
        """Start a job or attach to one, and follow it to its end unless ``no_wait`` is set."""

    def stream(
        self, options: StreamOptions, *, input: Globs, name: Text, top: Number, no_wait: bool
    ) -> Result[StreamResult]:
        """Send files at a given rate, and measure their latency unless ``no_wait`` is set."""

    def end_stream(self, *, job: Text) -> Result[EndedStream]:
        """Stop sending a stream's files."""

    def top(
        self, *, job: Text, limit: Number, repair: bool, host: Hosts, each: bool, output: File
    ) -> Result[Counts]:
        """Read the most frequent words from a replica."""

    def verify(
        self, *, job: Text, limit: Number, without: Hosts, output: File
    ) -> Result[Verification]:
        """Compare every replica with an independent count of the input."""

    def read_repair(self, *, job: Text, from_: Hosts, to: Hosts, check: bool) -> Result[Repair]:
        """Give each replica the counts that it has missed. With ``check``, only compare them."""

    def report_drift(self, report: FaultReport[HealResult]) -> None:
        """Add to the report of `fab heal` how far the replicas have diverged."""

    def timeline(self, *, run: File, job: Text, show: bool, everything: bool) -> Result[Timeline]:
        """Plot a run, after recording it if necessary."""


#: Returns the solution that an inventory names. Solutions belong to the course, which the cluster
#: never imports, so faultline/all_commands.py passes this function to the commands.
OpenSolution = Callable[["Inventory", "Listener"], WordCount]
