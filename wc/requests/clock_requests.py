"""Requests that read and set the word count's clock on a host (see wc/steady_clock.py)."""

from typing import TYPE_CHECKING, Annotated

from msgspec import Struct

from wc.requests.word_count_request import WordCountRequest

if TYPE_CHECKING:
    from wc.requests.local_host import LocalHost


class ClockReading(Struct):
    """``now`` is a Unix time. Unless the clock ``is_set``, it comes from the wall clock."""

    now: float
    since_boot: float
    is_set: bool


class ReadClock(WordCountRequest[ClockReading], command="clock", timeout=10):
    """Report the time by which this host schedules streams and records its work."""

    def run(self, host: "LocalHost") -> ClockReading:
        from wc import steady_clock

        jobs = host.config.jobs
        is_set = steady_clock.booted_at(jobs) is not None
        now = steady_clock.now(jobs)
        return ClockReading(now, steady_clock.since_boot(), is_set)


class SetClock(WordCountRequest[ClockReading], command="set-clock", timeout=10, writes="optional"):
    """Set the time that `clock` reports. This does not change the host's own clock."""

    booted_at: Annotated[float, "The Unix time at which this host booted."]

    def run(self, host: "LocalHost") -> ClockReading:
        from wc import steady_clock

        steady_clock.set_booted_at(host.config.jobs, self.booted_at)
        return ReadClock().run(host)
