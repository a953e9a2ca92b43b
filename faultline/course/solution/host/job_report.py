"""Describe a job to the controller, from the drivers' journals and one replica's counts.

A solution stores its counts however it likes, so we cannot ask a replica which files it has. We
recognize a file by a word that occurs in no other file instead (see `File`).
"""

from __future__ import annotations

import base64
import time
import zlib
from collections import Counter
from collections.abc import Iterable

from faultline.course.solution.host.records import File, Journal, Plan, checksum
from wc.protocol.host_state import JobFacts, OriginFacts, SolutionFacts
from wc.protocol.job_progress import StreamFacts

#: Replicas are not read at the same moment, so a file is only expected on all of them this long
#: after it was acknowledged.
ARRIVAL_SECONDS = 1.0
#: How many of the most frequent words to report.
SHOWN_WORDS = 8


class JobReport:
    """The state of a job on the host ``origin``. ``job`` is the description to send.

    Create the report before reading the replica, and then pass the counts to `add_counts`.
    """

    def __init__(
        self, plan: Plan, journals: dict[str, Journal], origin: str, *, has_work: bool
    ) -> None:
        self._plan = plan
        self._journals = journals
        self._journal = journals[origin]
        self._files = plan.files[origin]
        self._has_work = has_work
        self._now = time.time()

        #: The files that each driver has added, and those among them that can be recognized.
        self._added: dict[str, list[File]] = {}
        self._recognizable: dict[str, list[File]] = {}
        for host, journal in journals.items():
            self._added[host] = plan.files[host][: len(journal.entries)]
            self._recognizable[host] = [file for file in self._added[host] if file.times]

        self.progress = self._describe_progress()
        self.job = JobFacts(
            name=plan.name,
            created=plan.created,
            published=True,  # a solution's counts can be read as soon as they are written
            manual_repair=True,
            origins={
                host: OriginFacts(total=len(files), applied=0)
                for host, files in self._recognizable.items()
            },
            stream=self._describe_stream(),
            solution=self.progress,
        )

    def _describe_stream(self) -> StreamFacts | None:
        if self._plan.kind == "job":
            return None
        return {
            "passed": self._now - self._journal.times.get("began", self._now),
            "seconds": self._plan.seconds,
            "stopped": self._journal.has("sent"),
        }

    def _describe_progress(self) -> SolutionFacts:
        return SolutionFacts(
            began=self._journal.has("began"),
            finished=self._journal.has("finished"),
            has_work=self._has_work,
            added=len(self._journal.entries),
            acknowledged=len(self._journal.done),
            stalled=self._stalled_seconds(),
        )

    def _stalled_seconds(self) -> float:
        """Return for how long the job has not moved, or 0 if there is no reason why it should."""
        journal = self._journal
        should_move = self._has_work or journal.has("sent") or self._is_driver_late()
        if not should_move or journal.has("finished"):
            return 0

        moved = max(self._plan.created, journal.times.get("began", 0), journal.times.get("move", 0))
        return self._now - moved

    def _is_driver_late(self) -> bool:
        """Return whether any file is due, but has not been added."""
        if self._plan.kind == "sample" and self._journal.has("began"):
            return False  # the controller may be holding the sample's files back

        elapsed_seconds = self._now - self._journal.times.get("began", 0)
        due = sum(file.seconds < elapsed_seconds for file in self._files)
        return len(self._journal.entries) < due

    def add_counts(self, counts: Counter[str], word: str | None) -> None:
        """Report which files the replica has and whether its counts are right.

        If a ``word`` is given, also report its count.
        """
        self.job.earlier_dots = {host: _bitmap(self._arrived(host)) for host in self._journals}
        self.job.dots = {}
        expected_checksum = 0
        for host, files in self._recognizable.items():
            copies = [counts[file.word] // file.times for file in files]
            self.job.dots[host] = _bitmap(number > 0 for number in copies)
            self.job.dots[f"{host}/twice"] = _bitmap(number > 1 for number in copies)
            self.job.origins[host].applied = sum(number > 0 for number in copies)
            for number, file in zip(copies, files, strict=True):
                expected_checksum += number * file.checksum

        actual_checksum = checksum(counts)
        # A digest has 16 hexadecimal digits.
        self.job.digest = f"{zlib.crc32(str(actual_checksum).encode()):08x}" * 2
        self.job.counts = {word: counts[word]} if word is not None else {}

        exact_checksum = sum(file.checksum for files in self._added.values() for file in files)
        solution = self.progress
        solution.top = counts.most_common(SHOWN_WORDS)
        solution.is_exact = actual_checksum == exact_checksum
        solution.is_wrong = actual_checksum != expected_checksum and self._knows_every_file()

    def _arrived(self, host: str) -> list[bool]:
        """Return whether every replica should have each of a host's recognizable files."""
        journal = self._journals[host]
        cutoff = self._now - ARRIVAL_SECONDS
        finished = journal.times.get("finished", cutoff)
        numbers = [number for number, file in enumerate(self._added[host]) if file.times]
        return [journal.done.get(number, finished) < cutoff for number in numbers]

    def _knows_every_file(self) -> bool:
        """Return False if the counts may include a file that is unrecognizable or half written."""
        if self._has_work or not all(journal.is_drained for journal in self._journals.values()):
            return False

        for host, journal in self._journals.items():
            journal.read()  # a file may have been added while we were reading the counts
            if journal.has("adding") or len(journal.entries) != len(self._recognizable[host]):
                return False
        return True


def _bitmap(bits: Iterable[bool]) -> str:
    """Return a bitmap in the form of `JobFacts`, in which the first file has bit 1."""
    digits = "0" + "".join("1" if bit else "0" for bit in bits)
    padding = "0" * (-len(digits) % 8)
    packed = int(digits + padding, 2).to_bytes(len(digits + padding) // 8)
    return base64.b64encode(zlib.compress(packed)).decode()
