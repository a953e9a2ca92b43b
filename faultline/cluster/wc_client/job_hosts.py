"""Send requests to the word count on a cluster's hosts (see wc/requests/).

All job state lives on the hosts. The requests run there as the worker user, so the controller does
not need a Redis connection or password.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar, Unpack

from faultline_common.protocol.messages import BaseRequest, Destination
from provision.agent.faults.engine import FindPowerCut
from provision.agent.history import FaultEntry
from provision.clusters.named_inventory import require_counting
from provision.connect.agent import CallOptions
from provision.connect.contract import (
    CommandTimedOut,
    Connector,
    ConnectorError,
)
from provision.connect.hosts import Hosts, results_or_raise
from provision.connect.writable_disks import PATIENCE_SECONDS, require_writable_disk
from provision.inventory.schema import Host, Inventory
from wc.protocol import server_address
from wc.requests.word_count_request import WordCountRequest

if TYPE_CHECKING:  # slow to import
    from wc.jobs.spec import JobSpec

#: A JSON object that has no dedicated type.
Answer = dict[str, Any]
T = TypeVar("T")

#: How long a host's programs may take to start after a power cut.
STARTUP_SECONDS = 3
#: The timeout for removing a temporary file.
REMOVE_SECONDS = 30


class HostError(ConnectorError):
    """A host is unreachable, or a command failed on it."""

    def __init__(self, host: str, reason: object) -> None:
        self.host = host
        self.reason = str(reason).removeprefix(f"{host}: ")
        super().__init__(f"{host}: {self.reason}")


class JobHosts(Hosts):
    """Connections to a cluster's hosts, which accept the word count's requests too.

    Raises UsageError if word counting is disabled in the inventory. Set `may_only_run` to skip this
    check.
    """

    def __init__(self, inventory: Inventory, *, may_only_run: bool = False) -> None:
        if not may_only_run:
            require_counting(inventory)
        super().__init__(inventory)

    def call(self, host: Host, request: BaseRequest[Any, T], **options: Unpack[CallOptions]) -> T:
        """Send a request to a host's word count or agent, and return the reply.

        Raises HostError if a request to the word count fails, or if the host is unreachable.
        """
        if not isinstance(request, WordCountRequest):
            return super().call(host, request, **options)

        options["destination"] = self._word_count(host)
        with self._explaining_errors(host, request):
            reply: T = super().call(host, request, **options)
        return reply

    def follow(
        self, host: Host, request: BaseRequest[Any, Iterator[T]], **options: Unpack[CallOptions]
    ) -> Generator[T]:
        """Like `call`, but yield the items of a stream. Closing the generator ends the request."""
        if not isinstance(request, WordCountRequest):
            yield from super().follow(host, request, **options)
            return

        options["destination"] = self._word_count(host)
        with self._explaining_errors(host, request):
            yield from super().follow(host, request, **options)

    def on_all(
        self, work: Callable[[Host], T], hosts: Iterable[Host] | None = None
    ) -> dict[str, T | HostError]:
        """Call `work(host)` for each host (all by default), and return the results by host name.

        If a call raises ConnectorError, that host's result is a HostError. Any other exception
        propagates.
        """
        results: dict[str, T | HostError] = {}
        for name, outcome in self.each(work, hosts).items():
            if isinstance(outcome, HostError):
                results[name] = outcome
            elif isinstance(outcome, ConnectorError):
                results[name] = HostError(name, outcome)
            elif isinstance(outcome, Exception):
                raise outcome
            else:
                results[name] = outcome
        return results

    def call_each(
        self, hosts: Iterable[Host], request: WordCountRequest[T]
    ) -> dict[str, T | HostError]:
        """Send a request to several hosts at once, and return each host's reply or error."""
        return self.on_all(partial(self.call, request=request), hosts)

    def call_reachable(
        self, hosts: Iterable[Host], request: WordCountRequest[T]
    ) -> dict[str, T | HostError]:
        """Like `call_each`, but raise HostError if the request fails on every host."""
        results = self.call_each(hosts, request)
        if all(isinstance(result, HostError) for result in results.values()):
            results_or_raise(results)  # raises the first host's error
        return results

    def call_first(self, hosts: Iterable[Host], request: WordCountRequest[T]) -> T:
        """Send a request to each host in turn, and return the first successful reply."""
        return self.first(partial(self.call, request=request), hosts)

    def origins(self, spec: JobSpec) -> list[Host]:
        """Return the hosts that queue a job's splits, skipping any that no longer have a driver."""
        by_name = {host.name: host for host in self.inventory.origins}
        return [by_name[name] for name in spec.origins if name in by_name]

    def first(self, work: Callable[[Host], T], hosts: Iterable[Host]) -> T:
        """Call `work` on each host in turn, and return the first successful result.

        If every call fails, raise the first HostError.
        """
        errors = []
        for host in hosts:
            try:
                return work(host)
            except HostError as error:
                errors.append(error)
        raise errors[0]

    def require_writable_disk(self, host: Host, patience: float = PATIENCE_SECONDS) -> None:
        """Raise HostError if a host's disk will stay stalled for more than `patience` seconds."""
        try:
            require_writable_disk(self, host, patience)
        except ConnectorError as error:
            raise HostError(host.name, error) from None

    def _word_count(self, host: Host) -> Destination:
        return server_address.destination(self.inventory.folder(host), self.inventory.worker_user)

    @contextmanager
    def _explaining_errors(self, host: Host, request: WordCountRequest[Any]) -> Iterator[None]:
        """Raise HostError if a request fails, and name a stalled disk or a power cut as the cause.

        A request that would wait too long for a stalled disk is refused before it is sent.
        """
        if request.writes == "required":
            self.require_writable_disk(host)
        elif request.writes == "optional":
            self.require_writable_disk(host, patience=0)

        started_at = time.monotonic()
        try:
            yield
        except ConnectorError as error:
            if isinstance(error, CommandTimedOut):  # a stall may have begun during the request
                self.require_writable_disk(host, patience=0)
            reason = HostError(host.name, error).reason
            seconds = time.monotonic() - started_at
            raise HostError(host.name, self.explain_failure(host, reason, seconds)) from error

    def explain_failure(self, host: Host, reason: str, seconds: float = 0.0) -> str:
        """Add any power cut to the ``reason`` that a request failed after ``seconds``."""
        cut = self._power_cut_within(host, seconds + STARTUP_SECONDS)
        if cut is None:
            return reason

        remedy = "Try again."
        if cut["ended"] is None:
            remedy = f"Try again when it is back, or run `fab power-on --host {host.name}`."
        return f"The host lost power. {remedy} The error was: {reason}"

    def _power_cut_within(self, host: Host, seconds: float) -> FaultEntry | None:
        if self.inventory.cluster.disk:  # power cuts require a dedicated disk
            with suppress(ConnectorError):
                return super().call(host, FindPowerCut(seconds=seconds))
        return None


@dataclass(frozen=True)
class HostFile:
    """A temporary file for transferring large amounts of data to or from a host.

    The worker user owns the directory and could replace a file with a symlink at any time. The file
    is therefore always written, read and removed as that user, never as root. `put` and `get` raise
    ConnectorError.
    """

    connector: Connector
    user: str
    path: str

    def put(self, content: bytes) -> None:
        self.connector.put(content, self.path, user=self.user, mode=0o600, timeout=None)

    def get(self) -> bytes:
        return self.connector.get(self.path, user=self.user, timeout=None)


@contextmanager
def host_file(cluster: JobHosts, host: Host, purpose: str) -> Iterator[HostFile]:
    """Yield a uniquely named temporary file on a host, and remove it afterwards."""
    cluster.require_writable_disk(host)
    path = f"{cluster.inventory.folder(host)}/jobs/{purpose}-{secrets.token_hex(4)}.tmp"
    file = HostFile(cluster.connector(host), cluster.inventory.worker_user, path)
    try:
        yield file
    finally:
        # Also remove partial files left by a killed command. If the host is unreachable, an earlier
        # error has already reported that.
        with suppress(ConnectorError):
            command = f"rm -f {path} {path}.part {path}.*.new"
            file.connector.run(command, user=file.user, timeout=REMOVE_SECONDS)
