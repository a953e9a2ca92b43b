"""Ask the replicas for a job's most frequent words, and show them as a table.

A long list is streamed from the host in groups of words that share a count (see StreamTop in
wc/requests/word_requests.py), and stays in that form until it is printed. For a TSV export, the
host formats the rows itself (StreamTsv).
"""

from __future__ import annotations

import json
import marshal
from collections.abc import Container, Generator, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from itertools import chain, repeat
from typing import Any, NamedTuple, cast

from faultline.cluster.jobs.options.option_values import ALL_WORDS
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline_common.reporting.formats import SHOWN_WORD, printable
from faultline_common.reporting.output import LongList
from faultline_common.reporting.result import Verbatim
from provision.inventory.schema import Host
from wc.protocol.replies import TopWords
from wc.protocol.word_groups import Group, grouped
from wc.requests.word_requests import ReadTop, StreamTop, StreamTsv, WordGroup

#: Lists with more words than this are streamed from the host, and printed without borders.
SHORT_LIST = 1000
#: The limit that asks a host for all of a job's words.
NO_LIMIT = 0


def read_top_words(cluster: JobHosts, job: str, limit: int, best: Container[str] = ()) -> TopWords:
    """Return up to ``limit`` of a job's most frequent words, trying the hosts in ``best`` first.

    A limit of 0 returns no words, and ALL_WORDS returns all of them.
    """
    hosts = sorted(cluster.inventory.replicas, key=lambda host: host.name in best, reverse=True)
    if limit == ALL_WORDS:
        return ask_top(cluster, job, NO_LIMIT, hosts)

    # To a host, 0 means NO_LIMIT. To get only the job's state, ask for one word and drop it.
    answer = ask_top(cluster, job, max(1, limit), hosts)
    return answer if limit else answer | {"words": []}


def ask_top(
    cluster: JobHosts, job: str, limit: int, hosts: Sequence[Host], *, repair: bool = False
) -> TopWords:
    """Return the most frequent words from the first host that responds, or all for NO_LIMIT.

    A long list is returned as a WordList, which supports only iteration and `len`. Callers of
    `faultline.Cluster` always get an ordinary list.
    """
    is_short = limit != NO_LIMIT and limit <= SHORT_LIST
    whole_list_request = ReadTop(job=job, limit=limit, repair=repair)
    stream_request = StreamTop(job=job, limit=limit, repair=repair, groups=True)

    def ask(host: Host) -> TopWords:
        if is_short:
            return cluster.call(host, whole_list_request)

        with word_stream(cluster, host, stream_request) as stream:
            return cast(TopWords, {**stream.header, "words": WordList(stream.parts)})

    return cluster.first(ask, hosts)


class WordStream[T](NamedTuple):
    """A job's state on one replica, the number of words to expect, and the words as they arrive."""

    header: TopWords
    rows: int
    parts: Iterator[T]


@contextmanager
def word_stream(cluster: JobHosts, host: Host, request: StreamTop) -> Iterator[WordStream[Group]]:
    """Receive a job's most frequent words from a host for the duration of the block.

    Raises HostError if the command fails, or if any of its output is missing.
    """
    with _read_header(cluster.follow(host, request)) as stream:
        groups = _decode_groups(host, stream.parts, expected=stream.rows)
        yield WordStream(stream.header, stream.rows, groups)


def _decode_groups(host: Host, lines: Iterable[WordGroup], expected: int) -> Iterator[Group]:
    """Yield each group of words. Raises HostError unless the ``expected`` number arrives."""
    received = 0
    for line in lines:
        received += len(line["words"])
        yield line["count"], line["words"]

    if received != expected:
        reason = f"Expected {expected:,} words, but received {received:,}. Try again."
        raise HostError(host.name, reason)


@contextmanager
def tsv_stream(cluster: JobHosts, host: Host, request: StreamTsv) -> Iterator[WordStream[bytes]]:
    """Like `word_stream`, but receive chunks of TSV rows."""
    from wc.protocol import tsv_chunks  # noqa: PLC0415 - slow to import

    with _read_header(cluster.follow(host, request)) as stream:
        yield WordStream(stream.header, stream.rows, tsv_chunks.decode(stream.parts))


@contextmanager
def _read_header(lines: Generator[Any]) -> Iterator[WordStream[Any]]:
    """Separate the first line of a host's reply from the rest, and end the request afterward."""
    with closing(lines):
        header = next(lines)
        rows = header.pop("rows")
        yield WordStream(header, rows, lines)


class _PackedGroup(NamedTuple):
    """The words that share a count, serialized with marshal."""

    occurrences: int
    size: int
    words: bytes


class WordList(LongList):
    """(word, count) pairs, stored in about a fifth of the memory that a list would need."""

    def __init__(self, groups: Iterable[Group]) -> None:
        self._groups = [
            _PackedGroup(count, len(words), marshal.dumps(words)) for count, words in groups
        ]

    def __len__(self) -> int:
        return sum(group.size for group in self._groups)

    def __iter__(self) -> Iterator[tuple[str, int]]:
        return chain.from_iterable(zip(words, repeat(count)) for count, words in self.groups())

    def counts(self) -> set[int]:
        """Return the distinct counts, without unpacking any words."""
        return {group.occurrences for group in self._groups}

    def groups(self) -> Iterator[Group]:
        for group in self._groups:
            words = marshal.loads(group.words)  # noqa: S302 - written by the constructor
            yield group.occurrences, words

    def json_items(self) -> Iterator[str]:
        """Yield each group as JSON pairs, such as `["a", 2], ["b", 2]`."""
        for count, words in self.groups():
            # Encoding pairs one by one is slow, so have the separator end one and start the next.
            separator = f", {count}], ["
            array = json.dumps(words, separators=(separator, ""))
            yield f"{array.removesuffix(']')}, {count}]"


def counts_of(words: Iterable[tuple[str, int]]) -> set[int]:
    """Return the distinct counts in a WordList or in an ordinary list."""
    return words.counts() if isinstance(words, WordList) else {count for _, count in words}


def groups_of(words: Iterable[tuple[str, int]]) -> Iterator[Group]:
    """Group the pairs in a WordList or in an ordinary list."""
    return words.groups() if isinstance(words, WordList) else grouped(words)


def table(words: list[tuple[str, int]]) -> Iterator[object]:
    """Yield the parts of a table of (word, count) pairs."""
    if not words:
        yield "No words have been counted."
    elif len(words) <= SHORT_LIST:
        yield word_table(words)
    else:  # rich lays out only a few thousand rows per second
        yield from _plain_table(words)


def _plain_table(words: Iterable[tuple[str, int]]) -> Iterator[object]:
    """Yield the parts of a table without borders."""
    highest_count = max(counts_of(words))
    width = max(len("count"), len(f"{highest_count:,}"))
    yield f"{'count':>{width}}  word"
    for count, group in groups_of(words):
        yield plain_rows(f"{count:>{width},}  ", group)


def word_table(rows: Iterable[tuple[str, int]]) -> object:
    """Build a table with borders from (word, count) pairs."""
    from rich.table import Table  # noqa: PLC0415 - slow to import
    from rich.text import Text  # noqa: PLC0415

    table = Table()
    table.add_column("count", justify="right")
    table.add_column("word")
    for word, count in rows:
        table.add_row(f"{count:,}", Text(printable(word)))
    return table


def plain_rows(prefix: str, words: list[str]) -> Verbatim:
    """Format one line per word, each starting with ``prefix``."""
    # Most words need no escaping, and checking that here is much faster than calling `printable`.
    shown = [
        word if 0 < len(word) <= SHOWN_WORD and word.isprintable() else printable(word)
        for word in words
    ]
    return Verbatim(prefix + f"\n{prefix}".join(shown))
