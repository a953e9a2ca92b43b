"""Format Redis commands, replies and keys as short lines for a story."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import islice

from faultline.course.grader.sandbox import paths
from faultline.course.grader.sandbox.search.simulation.redis_protocol import Command, Error, pairs
from faultline.course.grader.sandbox.search.stories.server_snapshots import StoredKey

#: The most characters to show of one value, and of a whole command or reply.
WORD_WIDTH = 60
LINE_WIDTH = 160
#: The most commands to show of a transaction, keys of a server, and items of a key.
MAX_COMMANDS = 8
MAX_KEYS = 40
MAX_ITEMS = 30


def shorten(text: str, width: int) -> str:
    text = paths.as_in_sandbox(text)  # a longer path must not change where the text is cut
    return text if len(text) <= width else f"{text[:width]}..."


def format_value(value: object, width: int = LINE_WIDTH) -> str:
    """Format a Redis value on one line. An error is never shortened."""
    if value is None:
        return "nil"
    if isinstance(value, Error):
        return f"error: {_decode(value)}"
    if isinstance(value, bytes):
        return shorten(_decode(value), width)
    if isinstance(value, list):
        items = ", ".join(map(_format_item, value[:width]))  # any more would be cut off
        return shorten(f"[{items}]", width)
    return shorten(str(value), width)


def _format_item(item: object) -> str:
    return format_value(item, LINE_WIDTH if isinstance(item, list) else WORD_WIDTH)


def _decode(value: bytes) -> str:
    """Return a value as text without line breaks, or as a Python literal if it is binary."""
    text = " ".join(value.decode(errors="surrogateescape").split())
    if not text:
        return '""'
    return text if text.isprintable() else repr(value)


def format_commands(commands: Sequence[Command]) -> str:
    """Format a command, or the start of a transaction."""
    lines = []
    for command in commands[:MAX_COMMANDS]:
        words = [format_value(word, WORD_WIDTH) for word in command[:LINE_WIDTH]]
        lines.append(shorten(" ".join(words), LINE_WIDTH))
    return "; ".join(lines)


def format_name(key: StoredKey) -> str:
    name = format_value(key.name, WORD_WIDTH)
    return f"{name} (db {key.database})" if key.database else name


def format_keys(keys: Iterable[StoredKey]) -> dict[str, list[str]]:
    """Return the lines to show under each key. A stream is followed by its pending entries."""
    lines = {}
    for key in islice(keys, MAX_KEYS):
        name = format_name(key)
        lines[name] = _format_contents(key)
        if key.progress:
            lines[f"{name} (pending)"] = [
                f"{format_value(entry.entry_id)} held by {format_value(entry.consumer)}"
                for entry in key.progress.pending[:MAX_ITEMS]
            ]
    return lines


def _format_contents(key: StoredKey) -> list[str]:
    if not isinstance(key.value, list):
        return [format_value(key.value)]

    if key.kind in (b"hash", b"zset"):
        rows = islice(pairs(key.value), MAX_ITEMS)
        return [f"{_format_item(name)}: {_format_item(value)}" for name, value in rows]
    return [format_value(item) for item in key.value[:MAX_ITEMS]]
