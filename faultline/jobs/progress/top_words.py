"""Ask the replicas for a job's most frequent words, and show them as a table."""

from collections.abc import Container, Iterator, Sequence
from typing import cast

from faultline.jobs.option_values import ALL_WORDS
from faultline.wc_client.hosts import HostError, JobHosts
from faultline.wc_client.word_stream import WordList, counts_of, groups_of, word_stream
from provision.inventory.model import Host
from provision.reporting.formats import SHOWN_WORD, printable
from provision.reporting.result import Verbatim
from wc.core.records import TopWords
from wc.requests.word_requests import ReadTop, StreamTop

#: Lists with more words than this are streamed from the host, and printed without borders.
SHORT_LIST = 1000


def read_top_words(cluster: JobHosts, job: str, limit: int, best: Container[str] = ()) -> TopWords:
    """Return up to ``limit`` of a job's most frequent words, trying the hosts in ``best`` first.

    A limit of 0 returns no words, and ALL_WORDS returns all of them.
    """
    hosts = sorted(cluster.inventory.replicas, key=lambda host: host.name not in best)
    number = 0 if limit == ALL_WORDS else max(1, limit)  # hosts treat 0 as unlimited
    answer = ask_top(cluster, job, number, hosts)
    return answer if limit else answer | {"words": []}


def ask_top(
    cluster: JobHosts, job: str, limit: int, hosts: Sequence[Host], *, repair: bool = False
) -> TopWords:
    """Return the most frequent words from the first host that responds, or all if ``limit`` is 0.

    A long list is returned as a WordList, which supports only iteration and `len`. Callers of
    `faultline.Cluster` always get an ordinary list.
    """
    in_groups = StreamTop(job=job, limit=limit, repair=repair, groups=True)

    def ask(host: Host) -> TopWords:
        if not 0 < limit <= SHORT_LIST:
            try:
                with word_stream(cluster, host, in_groups) as stream:
                    return cast(TopWords, {**stream.header, "words": WordList(stream.groups)})
            except HostError as error:
                if not error.is_outdated:  # otherwise, ask for the whole list at once
                    raise
        return cluster.call(host, ReadTop(job=job, limit=limit, repair=repair))

    return cluster.first(ask, hosts)


def table(words: list[tuple[str, int]]) -> Iterator[object]:
    """Yield the parts of a table of (word, count) pairs."""
    if len(words) > SHORT_LIST:  # rich lays out only a few thousand rows per second
        width = max(len("count"), len(f"{max(counts_of(words)):,}"))
        yield f"{'count':>{width}}  word"
        for count, group in groups_of(words):
            yield plain_rows(f"{count:>{width},}  ", group)
        return
    from faultline.jobs.progress.word_table import word_table  # noqa: PLC0415 - slow to import

    yield word_table(words) if words else "No words have been counted."


def plain_rows(prefix: str, words: list[str]) -> Verbatim:
    """Format one line per word, each starting with ``prefix``."""
    shown = [w if 0 < len(w) <= SHOWN_WORD and w.isprintable() else printable(w) for w in words]
    return Verbatim(prefix + f"\n{prefix}".join(shown))
