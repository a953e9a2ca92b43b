"""Read word counts from each replica separately, for `top` and `count`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby
from operator import eq, itemgetter

from faultline.jobs.progress.top_words import ask_top, plain_rows
from faultline.wc_client.hosts import Answer, HostError, JobHosts
from faultline.wc_client.word_stream import counts_of, groups_of
from provision.inventory.model import Host
from wc.core.records import Words
from wc.requests.word_requests import CountWords


def top(cluster: JobHosts, job: str, limit: int, hosts: Sequence[Host]) -> dict[str, Answer]:
    """Like `count`, for every word that is among the most frequent on any replica."""
    answers = cluster.on_all(lambda host: ask_top(cluster, job, limit, [host]), hosts)
    lists = [answer["words"] for answer in answers.values() if not isinstance(answer, HostError)]
    if all(len(other) == len(lists[0]) and all(map(eq, other, lists[0])) for other in lists[1:]):
        return _results(answers)
    highest: Counter[str] = Counter()
    for words in lists:
        highest |= Counter(dict(words))
    return count(cluster, job, [word for word, _ in highest.most_common()], hosts)


def count(
    cluster: JobHosts, job: str, words: Sequence[str], hosts: Sequence[Host]
) -> dict[str, Answer]:
    """Look up the counts of the given words on each replica.

    Each replica's result has the keys "applied" and "words", or the key "error" if the lookup
    failed.
    """
    return _results(cluster.call_each(hosts, CountWords(job=job, words=list(words))))


def _results(answers: Mapping[str, Words | HostError]) -> dict[str, Answer]:
    return {
        name: {"error": answer.reason}
        if isinstance(answer, HostError)
        else {"applied": answer["applied"], "words": answer["words"]}
        for name, answer in answers.items()
    }


def lines(replicas: Mapping[str, Answer]) -> Iterator[str]:
    """Format a table with one column per reachable replica, followed by any errors."""
    if reachable := {name: one for name, one in replicas.items() if "words" in one}:
        yield from _table(reachable)
    yield from (f"{n} is unreachable: {r['error']}" for n, r in replicas.items() if "error" in r)


def _table(replicas: Mapping[str, Answer]) -> Iterator[str]:
    """Format the counts of replicas that list the same words in the same order."""
    widths = []
    for name, one in replicas.items():
        highest = max([one["applied"], *counts_of(one["words"])])
        widths.append(max(len(name), len(f"{highest:,}")))
    cells = "".join(f"{{:>{width},}}  " for width in widths).format
    yield "  ".join(map(str.rjust, replicas, widths))
    yield cells(*(one["applied"] for one in replicas.values())) + "(splits)"
    lists = [one["words"] for one in replicas.values()]
    counts = zip(*(map(itemgetter(1), words) for words in lists), strict=True)
    for _, words in groups_of(lists[0]):
        for numbers, rows in groupby(zip(words, counts, strict=False), itemgetter(1)):
            yield plain_rows(cells(*numbers), [word for word, _ in rows])
