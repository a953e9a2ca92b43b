"""Assemble the Redis function library from the files in ``lua/`` and load it into a server.

The library's version is a hash of its source. The hash is embedded in a function name
(``wc_v_HASH``), which makes it cheap to check which version a server has.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from functools import cached_property
from importlib import resources
from typing import Any

import redis

NAME = "wc"
#: The files in ``lua/``, in dependency order. The clock and queue are inserted after the first.
PARTS = (
    "schema", "merge", "compaction", "repair", "queue", "claim", "latency", "commit", "takeover",
    "speculation", "job",
)  # fmt: skip


@dataclass(frozen=True)
class Library:
    """The function library, built with a particular clock and queue implementation."""

    clock: str
    queue: str

    @cached_property
    def _text(self) -> str:
        folder = resources.files("wc.backends").joinpath("lua")
        names = (PARTS[0], self.clock, self.queue, *PARTS[1:])
        parts = [folder.joinpath(f"{name}.lua").read_text(encoding="utf-8") for name in names]
        return "\n".join([f"#!lua name={NAME}", *parts])

    @cached_property
    def version(self) -> str:
        """The library's version, as 16 hex digits."""
        return hashlib.sha256(self._text.encode()).hexdigest()[:16]

    @property
    def source(self) -> str:
        """The library's Lua source, including the function that identifies its version."""
        return f"{self._text}\nregister_reader('wc_v_{self.version}', function() return 1 end)\n"

    def load(self, client: redis.Redis) -> bool:
        """Load the library and return True, or return False if this version is already loaded."""
        if loaded_version(client) == self.version:
            return False
        client.function_load(self.source, replace=True)
        return True


#: For plain Redis, which replicates the effects of each call.
STREAMS = Library("clock_server", "queue_streams")
#: For RedisRaft, which replicates the calls themselves.
SORTED_SETS = Library("clock_argument", "queue_sorted_sets")


def loaded_version(client: redis.Redis) -> str | None:
    """Return the library version on a server, or None if the library is not loaded."""
    for library in client.function_list(library=NAME):
        for function in _field(library, b"functions"):
            name: str = _field(function, b"name").decode()
            if name.startswith("wc_v_"):
                return name.removeprefix("wc_v_")
    return None


def is_missing(error: Exception) -> bool:
    """Return True if a call failed because the function library is not loaded.

    This happens when Redis crashes before its first save.
    """
    return "Function not found" in str(error)


def _field(flat: Any, name: bytes) -> Any:
    """Look up a field in a FUNCTION LIST reply.

    In the RESP2 protocol, the reply is a flat list of alternating names and values.
    """
    return flat[flat.index(name) + 1]
