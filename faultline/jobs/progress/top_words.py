"""Ask the replicas for a job's most frequent words, and show them as a table."""

from collections.abc import Container, Iterator, Sequence

from faultline.jobs.option_values import ALL_WORDS
from faultline.wc_client.hosts import JobHosts
from provision.inventory.model import Host
from wc.core.records import TopWords


def read_top_words(cluster: JobHosts, job: str, limit: int, best: Container[str] = ()) -> TopWords:
    """Return up to ``limit`` of a job's most frequent words, trying the hosts in ``best`` first.

    A limit of 0 returns no words, and ALL_WORDS returns all of them.
    """
    hosts = sorted(cluster.inventory.replicas, key=lambda host: host.name not in best)
    number = 0 if limit == ALL_WORDS else max(1, limit)  # hosts treat 0 as unlimited
    answer = ask_top(cluster, job, number, hosts)
    return answer | {"words": answer["words"][:limit]}


def ask_top(cluster: JobHosts, job: str, limit: int, hosts: Sequence[Host], *more: str) -> TopWords:
    words = ("top", "--job", job, "--limit", str(limit), *more)
    answer: TopWords = cluster.first(lambda host: cluster.ask(host, *words), hosts)
    return answer


def table(words: list[tuple[str, int]]) -> Iterator[object]:
    from faultline.jobs.progress.word_table import word_table  # noqa: PLC0415 - slow to import

    yield word_table(words) if words else "No words have been counted."
