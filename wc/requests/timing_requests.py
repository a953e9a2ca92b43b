"""Requests that measure a host for an experiment."""

from __future__ import annotations

from typing import TYPE_CHECKING

from wc.requests.word_count_request import WordCountRequest

if TYPE_CHECKING:
    from wc.requests.local_host import LocalHost


class TimeCommits(WordCountRequest[float], timeout=60):
    """Return the median time that a commit takes on this host, in milliseconds.

    ``job`` must be a name that no driver uses, so that nothing else reads or repairs its data.
    """

    job: str

    def run(self, host: LocalHost) -> float:
        from wc.worker.commit_timer import median_milliseconds

        return median_milliseconds(host.config, self.job)
