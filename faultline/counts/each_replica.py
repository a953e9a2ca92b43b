"""Read word counts from each replica separately, for `top` and `count`."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Mapping, Sequence

from faultline.wc_client.hosts import Answer, HostError, JobHosts
from provision.inventory.model import Host
from provision.reporting.formats import columns, printable


def top(cluster: JobHosts, job: str, limit: int, hosts: Sequence[Host]) -> list[str]:
    """Fetch the most frequent words from each host, and merge them into one list."""
    words = ("top", "--job", job, "--limit", str(limit))
    highest: Counter[str] = Counter()
    for answer in cluster.on_all(lambda host: cluster.ask(host, *words), hosts).values():
        if not isinstance(answer, HostError):
            highest |= Counter(dict(answer["words"]))
    return [word for word, _ in highest.most_common()]


def count(
    cluster: JobHosts, job: str, words: Sequence[str], hosts: Sequence[Host]
) -> dict[str, Answer]:
    """Look up the counts of the given words on each replica.

    Each replica's result has the keys "applied" and "words", or the key "error" if the lookup
    failed.
    """
    text = json.dumps(words)
    answers = cluster.on_all(lambda h: cluster.ask(h, "count", "--job", job, stdin=text), hosts)
    return {
        name: {"error": answer.reason}
        if isinstance(answer, HostError)
        else {"applied": answer["applied"], "words": answer["words"]}
        for name, answer in answers.items()
    }


def lines(replicas: Mapping[str, Answer]) -> list[str]:
    """Format a table with one column per reachable replica, followed by any errors."""
    counts = {name: dict(one["words"]) for name, one in replicas.items() if "words" in one}
    rows = [[*counts, ""], [*(f"{replicas[name]['applied']:,}" for name in counts), "(splits)"]]
    for word in next(iter(counts.values()), ()):
        rows.append([*(f"{one[word]:,}" for one in counts.values()), printable(word)])
    errors = [
        f"{n} is unreachable: {one['error']}" for n, one in replicas.items() if n not in counts
    ]
    return columns(rows, ">" * len(counts) + "<") + errors
