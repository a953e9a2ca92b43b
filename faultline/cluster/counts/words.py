"""Read a job's most frequent words, or look up specific words, on one replica or on each."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import groupby
from operator import eq, itemgetter
from typing import Any, NotRequired, cast

from faultline.cluster.jobs import job_lookup
from faultline.cluster.jobs.progress.job_state import JobState, ask, format_wait, job_state, latest
from faultline.cluster.jobs.progress.top_words import (
    ask_top,
    counts_of,
    groups_of,
    plain_rows,
    table,
)
from faultline.cluster.replicas.repair_report import Repair, repair_lines
from faultline.cluster.wc_client.job_hosts import Answer, HostError, JobHosts
from faultline.cluster.wc_client.replica_reader import ReplicaReader
from faultline_common.reporting.formats import format_list, quote_word
from faultline_common.reporting.result import Result, reasons
from faultline_common.wording import plural
from provision.inventory.schema import Host, Inventory
from wc.protocol.replies import HostState, Words
from wc.requests.word_requests import CountWords


class Counts(Words):
    """Word counts from one replica, and the state of the job across all replicas.

    `ended`, `headline`, `needs_repair` and `saved` are absent if `state` is `unknown`. With
    `output`, the words are written to that file and `words` is empty. For a solution, each file is
    a split.
    """

    #: `enqueueing`, `counting`, `converging` or `publishing` while the job runs, and then
    #: `complete` or `incomplete`. It is `unknown` if no host reported the job's state.
    state: str
    #: What the job is waiting for, as messages. Empty once it has finished.
    waits_for: list[str]
    #: The error for each host that is unreachable or whose Redis is down.
    unreachable: dict[str, str]
    #: True if the job has finished, whether or not it is complete.
    ended: NotRequired[bool]
    #: The state as it is shown to people, such as `counting` or `streaming for 5 of 60 s`.
    headline: NotRequired[str]
    #: True if the job cannot finish until you run `fab read-repair`.
    needs_repair: NotRequired[bool]
    #: True if the result is saved on a host's disk, or None if the hosts do not report this.
    saved: NotRequired[bool | None]
    #: Each replica's own `words` and number of `applied` splits, or its `error`, by host. Only
    #: present with `each`, or with several hosts.
    replicas: NotRequired[dict[str, dict[str, Any]]]
    #: The file that the words were written to. Only present with `output`.
    output: NotRequired[str]
    #: The number of words that were written. Only present with `output`.
    rows: NotRequired[int]


def top(
    inventory: Inventory, job: str, limit: int, hosts: Sequence[Host], *, each: bool, repair: bool
) -> Result[Counts]:
    """Return the most frequent words from the first host that responds.

    If ``each`` is true, show every host's counts side by side. A limit of 0 returns all words.
    """
    with ReplicaReader(inventory) as cluster:
        name, states = host_states(cluster, job)
        words = ask_top(cluster, name, limit, hosts, repair=repair)
        if repair:
            states = host_states(cluster, name)[1]
        answer = with_job_state(words, job_state(name, states))
        if each:
            answer["replicas"] = _top_of_each(cluster, name, limit, hosts)
    return _result(answer)


def count(
    inventory: Inventory, job: str, words: Sequence[str], hosts: Sequence[Host], *, each: bool
) -> Result[Counts]:
    """Look up the counts of specific words. ``hosts`` and ``each`` work as in `top`."""
    with ReplicaReader(inventory) as cluster:
        name, states = host_states(cluster, job)
        request = CountWords(job=name, words=list(words))
        answer = with_job_state(cluster.call_first(hosts, request), job_state(name, states))
        if each:
            answer["replicas"] = _by_replica(cluster.call_each(hosts, request))
    return _result(answer)


def _top_of_each(
    cluster: JobHosts, job: str, limit: int, hosts: Sequence[Host]
) -> dict[str, Answer]:
    """Return each replica's counts of the words that are among the most frequent on any of them.

    With no limit, this needs much more time and memory while the replicas differ.
    """
    answers = cluster.on_all(lambda host: ask_top(cluster, job, limit, [host]), hosts)
    lists = [answer["words"] for answer in answers.values() if not isinstance(answer, HostError)]
    if all(len(other) == len(lists[0]) and all(map(eq, other, lists[0])) for other in lists[1:]):
        return _by_replica(answers)
    highest: Counter[str] = Counter()
    for words in lists:
        highest |= Counter(dict(words))
    request = CountWords(job=job, words=[word for word, _ in highest.most_common()])
    return _by_replica(cluster.call_each(hosts, request))


def _by_replica(answers: Mapping[str, Words | HostError]) -> dict[str, Answer]:
    return {
        name: {"error": answer.reason}
        if isinstance(answer, HostError)
        else {"applied": answer["applied"], "words": answer["words"]}
        for name, answer in answers.items()
    }


def host_states(cluster: JobHosts, job: str) -> tuple[str, dict[str, HostState]]:
    """Return the name of a job and its state on each host, defaulting to the latest job.

    Call this before reading counts from a replica, so that the counts are never older than the
    state.

    Raises JobError if the job does not exist, or HostError if the hosts cannot be queried.
    """
    answers = ask(cluster, job)
    name = job or latest(answers.values())
    if any(a["job"] is None or a["job"]["name"] != name for a in answers.values()):
        # The job is missing from at least one replica. It is new, deleted or nonexistent.
        name = job_lookup.require(cluster, job).name
        answers = ask(cluster, name)
    return name, answers


def with_job_state(words: Words, state: JobState | None) -> Counts:
    """Combine one replica's words with the state of the job across all replicas."""
    own = {key: value for key, value in words.items() if key != "digest"}
    if state and state.complete and not words["complete"]:  # the replica has changed since
        reason = f"{words['host']} to catch up"
        state = replace(state, state="converging", waits_for=(reason,))
    if state:
        return cast(Counts, {**own, **state.figures()})
    unknown = {"state": "unknown", "complete": False, "waits_for": [], "unreachable": {}}
    return cast(Counts, {**own, **unknown})


def _result(answer: Counts) -> Result[Counts]:
    errors = {n: one["error"] for n, one in answer.get("replicas", {}).items() if "error" in one}
    return Result(answer, _text(answer), failed=reasons(errors))


def heading(answer: Counts) -> Iterator[str]:
    """Yield the outcome of any read repair, followed by the job's state."""
    if "repair" in answer:
        yield from repair_lines(cast(Repair, answer["repair"]), check=False)
    yield from title(answer)


def _text(answer: Counts) -> Iterator[object]:
    yield from heading(answer)
    if "replicas" in answer:
        yield from replica_lines(answer["replicas"])
        return
    yield from table(answer["words"])
    if 0 in counts_of(answer["words"]):
        yield from absence_lines(answer)


def title(answer: Counts) -> Iterator[str]:
    """Yield header lines that show the job's state and what it is waiting for."""
    total = "? splits" if answer["total"] is None else plural(answer["total"], "split")
    state = answer.get("headline", answer["state"])
    if "replicas" in answer:
        yield f"{answer['job']}: {state}"
    else:
        yield f"{answer['job']} on {answer['host']}: {state}, {answer['applied']}/{total}"
    yield from (f"  {format_wait(step)}" for step in answer["waits_for"])
    # The pending steps and the per-replica table already mention unreachable hosts.
    if not answer["waits_for"] and "replicas" not in answer:
        yield from (f"  {h} is unreachable: {why}" for h, why in answer["unreachable"].items())


def absence_lines(answer: Words) -> list[str]:
    """Return messages about any requested words that were not found.

    If the job converts words to lowercase, suggest searching for the lowercase spelling.
    """
    absent = [word for word, count in answer["words"] if not count]
    if not absent:
        return []
    names = format_list(map(quote_word, absent), "or")
    if answer["complete"]:
        lines = [f"The completed job found no occurrences of {names}."]
    else:
        lines = [f"No occurrences of {names} have been counted so far. The job is not complete."]
    lower = [word.lower() for word in absent if word != word.lower()]
    if lower and answer.get("tokenizer") == "letters":
        lines.append(f"This job converts words to lowercase. Try --words '{' '.join(lower)}'.")
    return lines


def replica_lines(replicas: Mapping[str, Answer]) -> Iterator[str]:
    """Format a table with one column per reachable replica, followed by any errors."""
    if reachable := {name: one for name, one in replicas.items() if "words" in one}:
        yield from _replica_table(reachable)
    yield from (f"{n} is unreachable: {r['error']}" for n, r in replicas.items() if "error" in r)


def _replica_table(replicas: Mapping[str, Answer]) -> Iterator[str]:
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
