"""Read a replica that spans several hosts, even if the first of them is cut off or down.

With Raft or Sentinel, the only replica is named after the first host, but any host can read it. The
first host is preferred, because it runs the driver and therefore knows the most about each job.
"""

from __future__ import annotations

from collections.abc import Container, Generator, Iterator, Mapping
from typing import Any, TypeVar, Unpack

from faultline.cluster.wc_client.job_hosts import JobHosts
from faultline_common.protocol.messages import BaseRequest
from provision.connect.agent import CallOptions
from provision.connect.hosts import split_results
from provision.inventory.schema import Host
from wc.protocol.host_state import HostState, has_sentinel_majority
from wc.requests.job_requests import ListJobNames, ListJobs, ReadSpec, ReadState
from wc.requests.stream_requests import ReadWindows
from wc.requests.word_requests import CountWords, ReadTop, StreamTop, StreamTsv

T = TypeVar("T")

#: The requests that can be answered without the driver's files.
READ_REQUESTS = (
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
    with_majority = [host for host, state in states.items() if _reaches_majority(state)]
    up_to_date = [host for host in with_majority if host not in late]
    reaching_redis = [host for host, state in states.items() if state.reachable]

    best_hosts = up_to_date or with_majority or reaching_redis or list(states)
    return best_hosts[0]


def _reaches_majority(state: HostState) -> bool:
    """Return True if a host reads from a Redis server that is in touch with most of the others."""
    if not state.reachable or state.error:
        return False

    # A Raft leader only answers if it has a majority, but a deposed primary keeps serving reads.
    uses_sentinel = bool(state.servers)
    return not uses_sentinel or has_sentinel_majority(state.servers)


class ReplicaReader(JobHosts):
    """Connections for read-only commands, which ask a host that can reach the replica."""

    #: The host that reads a shared replica. Unless it is set, the first read chooses one.
    reader: Host | None = None

    def call(self, host: Host, request: BaseRequest[Any, T], **options: Unpack[CallOptions]) -> T:
        return super().call(self._recipient(host, request), request, **options)

    def follow(
        self, host: Host, request: BaseRequest[Any, Iterator[T]], **options: Unpack[CallOptions]
    ) -> Generator[T]:
        return super().follow(self._recipient(host, request), request, **options)

    def _recipient(self, host: Host, request: object) -> Host:
        """Return the host that should answer a request that was addressed to `host`."""
        if not self.inventory.has_shared_replica or not isinstance(request, READ_REQUESTS):
            return host

        if self.reader is None:
            self.reader = self._choose_reader()
        return self.reader

    def _choose_reader(self) -> Host:
        """Return the host with the best view of the replica, preferring the first host."""
        first, *others = self.inventory.redis_hosts
        states = self._read_states([first])
        is_first_healthy = first.name in states and _reaches_majority(states[first.name])
        if is_first_healthy:
            return first

        states |= self._read_states(others)
        any_host_reaches_redis = any(state.reachable for state in states.values())
        if any_host_reaches_redis:
            return self.inventory.host(best_reader(states))
        return first  # no other host would do better

    def _read_states(self, hosts: list[Host]) -> dict[str, HostState]:
        """Return the state of each of the hosts that responds."""
        call_directly = super().call  # our own `call` would redirect the request to the reader
        outcomes = self.on_all(lambda host: call_directly(host, ReadState()), hosts)
        states, _ = split_results(outcomes)
        return states
