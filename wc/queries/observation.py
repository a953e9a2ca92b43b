"""Read a replica's state and the workers' activity, for `fab status` and the dashboard."""

from __future__ import annotations

import os
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

from faultline_common.files import checked_json
from wc.backends.modes import own_replica
from wc.backends.redis.replica import Replica
from wc.host import work_log
from wc.host.config import Config
from wc.protocol.host_state import HostState
from wc.queries.host_status import status
from wc.replication.word_count import WordCount

#: How much to read from the end of a job's measurements.
TAIL_BYTES = 1 << 16
#: The replication modes whose clients have to find a leader: Raft, and Sentinel with WAIT.
LEADER_BASED_MODES = ("raft", "wait")


def observe(config: Config, replica: Replica, job: str, word: WordCount | None = None) -> HostState:
    """Return the state of this host, with its workers' logs."""
    state = status(config, replica, job, word)
    state.work = work_log.read(config.jobs)
    return state


class Watcher:
    """Observes the latest job again and again, and remembers what makes the next time faster."""

    def __init__(self, word: str) -> None:
        self._word = WordCount(word, is_paced=True)
        # A new client starts at the first host, and would time out each time if that is cut off.
        # We therefore keep a Raft or Sentinel client, with its configuration, while it works.
        self._kept: tuple[Config, Replica] | None = None

    def observe(self, config: Config) -> HostState:
        """Return the state of this host, with the word's count and the latest measurement."""
        replica = self._connect(config)
        try:
            state = observe(config, replica, "", self._word)
            if config.replication in LEADER_BASED_MODES and not state.error and not state.refuses:
                self._kept = config, replica
        finally:
            if self._kept is None:
                replica.close()

        if state.job and not state.job.published:
            with suppress(OSError, ValueError):  # there is no measurement yet
                samples = config.jobs / state.job.name / "samples.jsonl"
                state.sample = checked_json.decode(_last_complete_line(samples))
        return state

    def _connect(self, config: Config) -> Replica:
        if self._kept is None:
            return own_replica(config)

        earlier_config, replica = self._kept
        self._kept = None
        if config == earlier_config:
            return replica
        replica.close()
        return own_replica(config)


@lru_cache(maxsize=1)
def watcher(word: str) -> Watcher:
    """Return this process's watcher. The agent sends a series of requests to the same process."""
    return Watcher(word)


def _last_complete_line(path: Path) -> bytes:
    """Return the last line of a file that ends with a newline, or b"" if there is none."""
    with path.open("rb") as file:
        file.seek(max(0, file.seek(0, os.SEEK_END) - TAIL_BYTES))
        *complete_lines, _unfinished_line = file.read().split(b"\n")
    return complete_lines[-1] if complete_lines else b""
