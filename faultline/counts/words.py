"""Read a job's most frequent words, or look up specific words."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any, NotRequired, cast

from cgroups.common.wording import plural
from faultline.counts import each_replica
from faultline.jobs.progress.top_words import ask_top, table
from faultline.jobs.state.job_state import JobState, ask, format_wait, job_state, latest
from faultline.replicas.read_repair import Repair, repair_lines
from faultline.wc_client.hosts import JobHosts
from faultline.wc_client.word_stream import counts_of
from provision.inventory.model import Host, Inventory
from provision.reporting.formats import format_list, quote_word
from provision.reporting.result import Result, reasons
from wc.core.records import HostState, Words
from wc.requests.word_requests import CountWords


class Counts(Words):
    """Word counts from one replica, plus the job's overall state.

    The state is described in jobs/state/job_state.py. If several replicas were queried,
    ``replicas`` maps each replica's name to its result. A result has the keys "applied" and
    "words", or the key "error" if the query failed.

    With `--output`, ``words`` is empty and ``rows`` is the number of words written to ``output``.
    """

    state: str
    waits_for: list[str]
    unreachable: dict[str, str]
    ended: NotRequired[bool]
    headline: NotRequired[str]
    needs_repair: NotRequired[bool]
    replicas: NotRequired[dict[str, dict[str, Any]]]
    output: NotRequired[str]
    rows: NotRequired[int]


def top(
    inventory: Inventory, job: str, limit: int, hosts: Sequence[Host], *, each: bool, repair: bool
) -> Result[Counts]:
    """Return the most frequent words from the first host that responds.

    If ``each`` is true, show every host's counts side by side. A limit of 0 returns all words.
    """
    with JobHosts(inventory) as cluster:
        name, state = _state(cluster, job)
        words = ask_top(cluster, name, limit, hosts, repair=repair)
        answer = with_job_state(words, _state(cluster, name)[1] if repair else state)
        if each:
            answer["replicas"] = each_replica.top(cluster, name, limit, hosts)
    return _result(answer)


def count(
    inventory: Inventory, job: str, words: Sequence[str], hosts: Sequence[Host], *, each: bool
) -> Result[Counts]:
    """Look up the counts of specific words. ``hosts`` and ``each`` work as in `top`."""
    with JobHosts(inventory) as cluster:
        name, state = _state(cluster, job)
        found = cluster.call_first(hosts, CountWords(job=name, words=list(words)))
        answer = with_job_state(found, state)
        if each:
            answer["replicas"] = each_replica.count(cluster, name, words, hosts)
    return _result(answer)


def _state(cluster: JobHosts, job: str) -> tuple[str, JobState | None]:
    name, answers = host_states(cluster, job)
    return name, job_state(name, answers)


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
        from faultline.jobs.state import finding  # noqa: PLC0415 - slow, and seldom needed

        name = finding.require(cluster, job).name
        answers = ask(cluster, name)
    return name, answers


def with_job_state(words: Words, state: JobState | None) -> Counts:
    """Combine one replica's words with the state of the job across all replicas."""
    own = {key: value for key, value in words.items() if key != "digest"}
    if state and state.complete and not words["complete"]:  # the replica has changed since
        reason = f"{words.get('host', 'the replica')} to catch up"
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
        yield from each_replica.lines(answer["replicas"])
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
