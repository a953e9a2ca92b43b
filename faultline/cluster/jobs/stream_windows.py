"""`fab windows`: show the most frequent words in each time window of a stream."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, TypedDict

from faultline.cluster.jobs import job_lookup
from faultline.cluster.jobs.progress import stream_results
from faultline.cluster.wc_client.job_hosts import HostError
from faultline.cluster.wc_client.replica_reader import ReplicaReader
from faultline_common.reporting.result import Result
from provision.connect.hosts import split_results
from provision.inventory.schema import Inventory
from wc.protocol.replies import Window
from wc.requests.stream_requests import ReadWindows, WindowsReply


class Windows(TypedDict):
    """The most frequent words in each time window of a stream."""

    #: The name of the stream.
    job: str
    #: The closed windows, oldest first. Each has `from` and `to` in seconds since the stream
    #: started, `words` as `[word, count]` pairs, and three numbers of files: `inputs` were counted,
    #: `late` were still uncounted a second after the window ended, and `missing` are not included.
    windows: list[dict[str, Any]]
    #: The error for each unreachable host. If there are any, some windows may be missing.
    silent: dict[str, str]


def windows(inventory: Inventory, job: str, limit: int) -> Result[Windows]:
    """Return a stream's windows, each with up to ``limit`` words.

    Raises HostError if no replica responds.
    """
    with ReplicaReader(inventory) as cluster:
        name = job_lookup.require(cluster, job).name
        results = cluster.call_reachable(inventory.replicas, ReadWindows(job=name))

    replies, _ = split_results(results)
    merged = _merge(replies.values())
    shortened = [{**window, "words": window["words"][:limit]} for window in merged]
    unreachable = {
        host: result.reason for host, result in results.items() if isinstance(result, HostError)
    }

    answer = Windows(job=name, windows=shortened, silent=unreachable)
    return Result(answer, _describe(answer))


def _merge(replies: Iterable[WindowsReply]) -> list[Window]:
    """Combine the windows of all replicas in order, because a partitioned one may lack some."""
    by_start_time = {}
    for reply in replies:
        for window in reply.windows:
            by_start_time[window["from"]] = window
    return [by_start_time[start_time] for start_time in sorted(by_start_time)]


def _describe(answer: Windows) -> Iterator[object]:
    if answer["windows"]:
        yield stream_results.window_table(answer["windows"])
    else:
        yield (
            f"Job {answer['job']} has no windows yet. To record windows, start the stream with an "
            "option such as --window 10s."
        )

    for host, reason in answer["silent"].items():
        yield f"{host} is unreachable, so some windows may be missing: {reason}"
