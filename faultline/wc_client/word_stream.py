"""Receive long lists of words from a host (see StreamTop in wc/requests/word_requests.py)."""

from __future__ import annotations

import json
import marshal
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from itertools import chain, repeat
from typing import NamedTuple, cast

from faultline.wc_client.hosts import HostError, JobHosts
from provision.inventory.model import Host
from provision.reporting.output import LongList
from wc.core.records import TopWords
from wc.core.word_groups import Group, grouped
from wc.requests.word_requests import StreamTop, WordGroup


class WordStream(NamedTuple):
    """A job's state on one replica, the number of words to expect, and the words as they arrive."""

    header: TopWords
    rows: int
    groups: Iterator[Group]


@contextmanager
def word_stream(cluster: JobHosts, host: Host, request: StreamTop) -> Iterator[WordStream]:
    """Receive a job's most frequent words from a host for the duration of the block.

    Raises HostError if the command fails, or if any of its output is missing.
    """

    def groups() -> Iterator[Group]:
        received = 0
        for line in cast(Iterator[WordGroup], lines):
            received += len(line["words"])
            yield line["count"], line["words"]
        if received != rows:
            reason = f"Expected {rows:,} words, but received {received:,}. Try again."
            raise HostError(host.name, reason)

    with closing(cluster.follow(host, request)) as lines:
        if (header := next(lines, None)) is None:
            raise HostError(host.name, "The command ended without a response. Try again.")
        rows = cast(dict[str, int], header).pop("rows")
        yield WordStream(cast(TopWords, header), rows, groups())


class WordList(LongList):
    """(word, count) pairs, stored in about a fifth of the memory that a list would need."""

    def __init__(self, groups: Iterable[Group]) -> None:
        self._groups = [(count, len(words), marshal.dumps(words)) for count, words in groups]

    def __len__(self) -> int:
        return sum(size for _, size, _ in self._groups)

    def __iter__(self) -> Iterator[tuple[str, int]]:
        return chain.from_iterable(zip(words, repeat(count)) for count, words in self.groups())

    def counts(self) -> set[int]:
        return {count for count, _, _ in self._groups}

    def groups(self) -> Iterator[Group]:
        for count, _, words in self._groups:
            yield count, marshal.loads(words)  # noqa: S302 - written by the constructor

    def json_items(self) -> Iterator[str]:
        for count, words in self.groups():
            items = json.dumps(words, separators=(f", {count}], [", ""))[1:-1]
            yield f"[{items}, {count}]"


def counts_of(words: Iterable[tuple[str, int]]) -> set[int]:
    """Return the distinct counts in a WordList or in an ordinary list."""
    return words.counts() if isinstance(words, WordList) else {count for _, count in words}


def groups_of(words: Iterable[tuple[str, int]]) -> Iterator[Group]:
    """Group the pairs in a WordList or in an ordinary list."""
    return words.groups() if isinstance(words, WordList) else grouped(words)
