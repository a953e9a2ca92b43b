"""Record what a server contains during a story, without the submission noticing.

A checkpoint would not do, because a submission can ask Redis whether its data has been saved.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from functools import cached_property

from faultline.course.grader.sandbox.search.simulation.redis_protocol import Value
from faultline.course.grader.sandbox.search.simulation.servers import Server

#: The command that reads each type of key, and its arguments after the key.
READERS = {
    b"string": ("GET",),
    b"hash": ("HGETALL",),
    b"list": ("LRANGE", 0, -1),
    b"set": ("SMEMBERS",),
    b"zset": ("ZRANGE", 0, -1, "WITHSCORES"),
    b"stream": ("XRANGE", "-", "+"),
}
#: The most pending entries to list for a consumer group.
MAX_PENDING = 100
#: The lines of INFO that change with every write. A save resets the first and raises the second.
WRITE_COUNTERS = re.compile(rb"^(?:rdb_changes_since_last_save|rdb_saves):(\d+)", re.MULTILINE)


@dataclass(frozen=True)
class PendingEntry:
    entry_id: bytes
    consumer: bytes


@dataclass(frozen=True)
class StreamProgress:
    """How far a stream's readers have got.

    ``unfinished`` has the fields and values of each entry that is either unread or pending.
    """

    pending: list[PendingEntry]
    unfinished: list[list[bytes]]


@dataclass(frozen=True)
class StoredKey:
    """A key and its contents. Two are equal if they look the same to a reader of the story.

    - ``kind``: its type, as the TYPE command reports it.
    - ``progress``: how far its readers have got, if it is a stream.
    - ``expires_at``: the Unix time at which it expires, in seconds.
    - ``dump``: the value in the form that RESTORE takes.
    """

    database: int
    name: bytes
    kind: bytes
    value: Value
    progress: StreamProgress | None
    expires_at: float = field(compare=False)
    dump: bytes = field(compare=False)


@dataclass(frozen=True, eq=False)
class Snapshot:
    """The keys on a host's server at one moment."""

    host: str
    keys: list[StoredKey]

    @classmethod
    def take(cls, server: Server) -> Snapshot:
        keys: list[StoredKey] = []
        for database in _databases_in_use(server):
            server.ask("SELECT", database)
            keys += _read_keys(server, database)
        server.ask("SELECT", 0)
        return cls(server.host, keys)

    def restore(self, server: Server) -> None:
        """Replace a server's data with these keys. They do not expire, however late it is."""
        commands: list[tuple[object, ...]] = [("FLUSHALL",)]
        for key in self.keys:
            commands += [("SELECT", key.database), ("RESTORE", key.name, 0, key.dump)]
        server.ask_all([*commands, ("SELECT", 0)])

    def unfinished_entries(self) -> list[list[bytes]]:
        """Return the entries in the stream of files that are unread or not acknowledged."""
        for key in self.keys:
            if key.name == b"files" and key.progress:
                return key.progress.unfinished
        return []

    @cached_property
    def size(self) -> int:
        """The number of strings in all of the keys together."""
        return sum(len(key.value) if isinstance(key.value, list) else 1 for key in self.keys)

    @cached_property
    def next_expiry(self) -> float:
        return min((key.expires_at for key in self.keys), default=math.inf)

    def expiring_by(self, unix_time: float) -> list[StoredKey]:
        return [key for key in self.keys if key.expires_at <= unix_time]

    def after_expiry(self, unix_time: float) -> Snapshot:
        return replace(self, keys=[key for key in self.keys if key.expires_at > unix_time])


def data_version(server: Server) -> object:
    """Return a value that changes when the data does. It is much cheaper than a snapshot."""
    return server.restarts, WRITE_COUNTERS.findall(server.ask("INFO", "persistence"))


def _databases_in_use(server: Server) -> list[int]:
    numbers = re.findall(rb"^db(\d+):", server.ask("INFO", "keyspace"), re.MULTILINE)
    return [int(number) for number in numbers]


def _read_keys(server: Server, database: int) -> Iterator[StoredKey]:
    """Yield the keys in the selected database, sorted by name."""
    names = sorted(server.ask("KEYS", "*"))
    kinds = server.ask_all(("TYPE", name) for name in names)
    values = server.ask_all(map(_read_command, names, kinds))
    expiry_times = server.ask_all(("PEXPIRETIME", name) for name in names)
    dumps = server.ask_all(("DUMP", name) for name in names)

    for name, kind, value, expiry_ms, dump in zip(
        names, kinds, values, expiry_times, dumps, strict=True
    ):
        progress = _read_progress(server, name) if kind == b"stream" else None
        # A key lasts until the end of the millisecond that Redis reports.
        expires_at = math.inf if expiry_ms < 0 else (expiry_ms + 1) / 1000
        contents = sorted(value) if kind == b"set" else value
        yield StoredKey(database, name, kind, contents, progress, expires_at, dump)


def _read_command(name: bytes, kind: bytes) -> tuple[object, ...]:
    command, *arguments = READERS.get(kind, ("TYPE",))
    return command, name, *arguments


def _read_progress(server: Server, stream: bytes) -> StreamProgress:
    groups = server.groups(stream)
    pending = []
    for group in groups:
        rows = server.ask("XPENDING", stream, group.name, "-", "+", MAX_PENDING)
        pending += [PendingEntry(entry_id, consumer) for entry_id, consumer, *_ in rows]

    entries = []
    for entry in pending:
        entries += server.ask("XRANGE", stream, entry.entry_id, entry.entry_id)
    first_unread = b"(" + groups[0].last_delivered_id if groups else b"-"
    entries += server.ask("XRANGE", stream, first_unread, "+")
    return StreamProgress(pending, unfinished=[fields for _entry_id, fields in entries])
