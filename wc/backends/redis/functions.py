"""A cluster's Redis function library, which adds the queue (../lua/) to the counter's functions."""

from functools import partial

from wc import backends
from wc.crdt.library import Library, lua_files


def _library(clock: str, queue: str) -> Library:
    files = partial(lua_files, backends.__file__)
    return Library(
        before=files("work_schema", clock, queue),
        after=files("queue", "claim", "latency", "commit", "takeover", "speculation"),
    )


#: For plain Redis, which replicates the effects of each call.
STREAMS = _library("clock_server", "queue_streams")
#: For RedisRaft, which replicates the calls themselves.
SORTED_SETS = _library("clock_argument", "queue_sorted_sets")


def is_missing(error: Exception) -> bool:
    """Return True if a call failed because the function library is not loaded.

    This happens when Redis crashes before its first save.
    """
    return "Function not found" in str(error)
