"""Build word count tables. Import this module lazily, because rich is slow to import."""

from __future__ import annotations

from collections.abc import Iterable

from rich.table import Table
from rich.text import Text

from faultline.wc_client.hosts import Answer
from provision.reporting.formats import printable


def word_table(rows: Iterable[tuple[str, int]]) -> Table:
    """Build a table from (word, count) pairs."""
    table = Table()
    table.add_column("count", justify="right")
    table.add_column("word")
    for word, count in rows:
        table.add_row(f"{count:,}", Text(printable(word)))
    return table


def window_table(windows: Iterable[Answer]) -> Table:
    """Return a table of a stream's windows."""
    table = Table(box=None, pad_edge=False, header_style="bold")
    for column in ("seconds", "files", "late", "missing"):
        table.add_column(column, justify="right", no_wrap=True)
    table.add_column("most frequent words")
    for window in windows:
        words = ", ".join(f"{printable(word)} {count:,}" for word, count in window["words"])
        span = f"{window['from']:g} to {window['to']:g}"
        # Older drivers do not store the number of missing files.
        numbers = (window["inputs"], window["late"], window.get("missing", 0))
        table.add_row(span, *(f"{number:,}" for number in numbers), Text(words))
    return table
