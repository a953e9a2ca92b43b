"""Ask the replicas for a job's most frequent words, and show them as a table."""

from collections.abc import Container, Iterator, Sequence

from faultline.jobs.option_values import EVERY_WORD
from faultline.wc_client.hosts import JobHosts
from provision.inventory.model import Host
from wc.core.records import TopWords


def first_words(cluster: JobHosts, job: str, limit: int, best: Container[str] = ()) -> TopWords:
    """Return a job's most frequent words: none for a limit of 0, and all for EVERY_WORD. The hosts
    named in ``best`` are asked first."""
    hosts = sorted(cluster.inventory.replicas, key=lambda host: host.name not in best)
    number = 0 if limit == EVERY_WORD else max(1, limit)  # to a host, 0 means all words
    answer = ask_top(cluster, job, number, hosts)
    return answer | {"words": answer["words"][:limit]}


def ask_top(cluster: JobHosts, job: str, limit: int, hosts: Sequence[Host], *more: str) -> TopWords:
    words = ("top", "--job", job, "--limit", str(limit), *more)
    answer: TopWords = cluster.first(lambda host: cluster.ask(host, *words), hosts)
    return answer


def table(words: list[tuple[str, int]]) -> Iterator[object]:
    from faultline.jobs.progress.word_table import word_table  # noqa: PLC0415 - programs need no tables

    yield word_table(words)
