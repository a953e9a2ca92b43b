"""Keep the latest job's most frequent words up to date, without slowing the job down."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple, TypedDict

from faultline.cluster.wc_client.job_hosts import HostError
from faultline_common.reporting.formats import printable
from provision.connect.rosters import InventoryMismatch
from wc.protocol.host_state import JobFacts

#: The fraction of time to spend adding up a running job's words.
TIME_SHARE = 0.05
#: The longest pause between two reads, however slow they are.
MAX_PAUSE_SECONDS = 20.0


class JobId(NamedTuple):
    """Identifies a job. Its name is not enough, because a new job can reuse it."""

    name: str
    created: float

    @classmethod
    def of(cls, job: JobFacts) -> JobId:
        return cls(job.name, job.created)


class CountsVersion(NamedTuple):
    """A job's counts cannot change unless this does."""

    job: JobId
    has_ended: bool
    #: The digest of each replica that has the job and can be read, by host.
    digests: dict[str, str]


class WordList(TypedDict):
    """A job's most frequent words on one replica."""

    host: str
    #: The number of splits that the replica had, and its digest.
    applied: int
    digest: str
    #: The Unix time at which the words were read.
    at: float
    words: list[tuple[str, int]]


class _Reading(NamedTuple):
    job: JobId
    top: WordList
    #: The word to count on each replica, or None if the job has no words yet.
    word: str | None


class FrequentWords:
    """The most frequent words of one job. Call `refresh` regularly, from one thread."""

    def __init__(
        self,
        read: Callable[[CountsVersion], WordList],
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._read = read
        self._clock = clock
        self._reading: _Reading | None = None
        self._version_read: CountsVersion | None = None
        self._version_tried: CountsVersion | None = None
        self._previous_read_seconds = 0.0
        self._next_read_at = 0.0

    def refresh(self, version: CountsVersion) -> None:
        """Read the words again if the counts have changed and a read is due."""
        if version == self._version_read or not self._is_due(version):
            return

        self._version_tried = version
        began = self._clock()
        with suppress(HostError, InventoryMismatch):  # the status reports these
            self.store(version.job, self._read(version))
            self._version_read = version

        # A single slow read may be due to a fault. Two in a row mean that the job is large.
        seconds = self._clock() - began
        cost = min(seconds, self._previous_read_seconds)
        self._previous_read_seconds = seconds
        self._next_read_at = self._clock() + min(cost / TIME_SHARE, MAX_PAUSE_SECONDS)

    def _is_due(self, version: CountsVersion) -> bool:
        """Return True after the pause, or as soon as a job starts or ends."""
        tried = self._version_tried
        if tried is None or tried.job != version.job or tried.has_ended != version.has_ended:
            return True
        return self._clock() >= self._next_read_at

    def store(self, job: JobId, top: WordList) -> None:
        """Record a job's words. The word to count only changes if it drops out of the list."""
        words = [word for word, _ in top["words"]]
        word = self.word_of(job)
        if word not in words:
            word = words[0] if words else None
        self._reading = _Reading(job, top, word)

    def word_of(self, job: JobId | None) -> str | None:
        """Return one of a job's frequent words, or None if they are not known yet."""
        reading = self._reading  # another thread may replace it
        return reading.word if reading and reading.job == job else None

    def list_of(self, job: JobId | None) -> WordList | None:
        """Return a job's words as `fab top` would print them, or None if they are not known yet."""
        reading = self._reading
        if reading is None or reading.job != job:
            return None

        words = [(printable(word), count) for word, count in reading.top["words"]]
        return reading.top | {"words": words}
