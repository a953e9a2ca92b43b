"""Read a replica that spans several hosts, even if the first of them is cut off or down.

With Raft or Sentinel, the only replica is named after the first host, but any host can read it. The
first host is preferred, because it runs the driver and therefore knows the most about each job.
"""

from __future__ import annotations

from collections.abc import Container, Generator, Iterator, Mapping
from typing import Any, TypeVar

from faultline.cluster.wc_client.job_hosts import JobHosts
from provision.agent.protocol import Request
from provision.connect.hosts import split_results
from provision.inventory.schema import Host
from wc.protocol.replies import HostState, has_sentinel_majority
from wc.requests.job_requests import ListJobNames, ListJobs, ReadSpec, ReadState
from wc.requests.stream_requests import ReadWindows
from wc.requests.word_count_request import WordCountRequest
from wc.requests.word_requests import CountWords, ReadTop, StreamTop, StreamTsv

T = TypeVar("T")

#: The requests that can be answered without the driver's files.
READS = (
    CountWords,
    ListJobNames,
    ListJobs,
    ReadSpec,
    ReadState,
    ReadTop,
    ReadWindows,
    StreamTop,
    StreamTsv,
)


def best_reader(states: Mapping[str, HostState], late: Container[str] = ()) -> str:
    """Return the host with the best view of a shared replica, or the first of several equals.

    ``late`` has the hosts whose states may be out of date.
    """
    connected = [host for host, state in states.items() if _reaches_majority(state)]
    punctual = [host for host in connected if host not in late]
    readable = [host for host, state in states.items() if state["reachable"]]
    return (punctual or connected or readable or list(states))[0]


def _reaches_majority(state: HostState) -> bool:
    if not state["reachable"] or state.get("error"):
        return False
    # A Raft leader only answers if it has a majority, but a deposed primary keeps serving reads.
    uses_sentinel = bool(state["servers"])
    return not uses_sentinel or has_sentinel_majority(state["servers"])


class ReplicaReader(JobHosts):
    """Connections for read-only commands, which ask a host that can reach the replica."""

    #: The host that reads a shared replica. Unless it is set, the first read chooses one.
    reader: Host | None = None

    def call(self, host: Host, request: Request[T] | WordCountRequest[T], **options: Any) -> T:
        return super().call(self._recipient(host, request), request, **options)

    def follow(
        self,
        host: Host,
        request: WordCountRequest[Iterator[T]],
        local: WordCountRequest[Iterator[T]] | None = None,
    ) -> Generator[T, None, None]:
        return super().follow(self._recipient(host, request), request, local)

    def _recipient(self, host: Host, request: object) -> Host:
        if not (self.inventory.has_shared_replica and isinstance(request, READS)):
            return host
        if self.reader is None:
            self.reader = self._choose_reader()
        return self.reader

    def _choose_reader(self) -> Host:
        first, *others = self.inventory.redis_hosts
        states = self._read_states([first])
        if states and _reaches_majority(states[first.name]):
            return first

        states |= self._read_states(others)
        if not any(state["reachable"] for state in states.values()):
            return first
        return self.inventory.host(best_reader(states))

    def _read_states(self, hosts: list[Host]) -> dict[str, HostState]:
        """Return the state of each of the hosts that responds."""
        call_directly = super().call
        states, _ = split_results(self.on_all(lambda host: call_directly(host, ReadState()), hosts))
        return states
