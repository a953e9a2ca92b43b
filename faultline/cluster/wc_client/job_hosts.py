"""Send requests to the word count on a cluster's hosts (see wc/requests/).

All job state lives on the hosts. The requests run there as the worker user, so the controller does
not need a Redis connection or password.
"""

from __future__ import annotations

import json
import secrets
import shlex
import signal
import time
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from types import get_original_bases
from typing import TYPE_CHECKING, Any, TypeVar, Unpack, cast, get_args

import msgspec

from faultline.cluster.wc_client import local_fork_server
from faultline.cluster.wc_client.local_fork_server import NoServer
from provision.agent.faults.engine import FindPowerCut
from provision.agent.history import FaultEntry
from provision.agent.protocol import Request
from provision.clusters.named_inventory import require_counting
from provision.connect.agent import NO_PYTHON, NOT_PROVISIONED, CallOptions
from provision.connect.contract import (
    CommandFailed,
    CommandTimedOut,
    Connector,
    ConnectorError,
    ShellResult,
    run_as,
)
from provision.connect.hosts import Hosts, results_or_raise
from provision.connect.writable_disks import PATIENCE_SECONDS, require_writable_disk
from provision.inventory.schema import Host, Inventory
from wc.requests.word_count_request import WordCountRequest

if TYPE_CHECKING:  # slow to import
    from wc.jobs.spec import JobSpec

#: A JSON object that has no dedicated type.
Answer = dict[str, Any]
T = TypeVar("T")

#: A shell's exit code for a command that was killed.
KILLED = 128 + signal.SIGKILL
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

    def call(
        self, host: Host, request: Request[T] | WordCountRequest[T], **options: Unpack[CallOptions]
    ) -> T:
        """Send a request to a host's word count or agent, and return the reply.

        Raises HostError if a request to the word count fails, or if the host is unreachable.
        """
        if isinstance(request, Request):
            return super().call(host, request, **options)

        self._refuse_if_stalled(host, request)
        with self._explaining_power_cuts(host):
            result = self._run(host, request)
            if result.exit_code != 0:
                raise _command_error(host, result)

        last_line = result.stdout.splitlines()[-1]
        reply: T = json.loads(last_line)
        if request.command in ("state", "jobs"):
            reply = msgspec.convert(reply, get_args(get_original_bases(type(request))[0])[0])
        return reply

    def call_with_progress(
        self, host: Host, request: WordCountRequest[T], report: Callable[[int, int], None]
    ) -> T:
        """Like `call`, but call ``report(done, total)`` during the request. The total may be 0."""
        streaming_request = cast(WordCountRequest[Iterator[Any]], request)

        # The host sends any number of progress messages, and always ends with one reply.
        reply: T
        for message in self.follow(host, streaming_request):
            is_progress = "done" in message
            if is_progress:
                report(message["done"], message.get("of", 0))
            else:
                reply = message
        return reply

    def follow(  # type: ignore[override]
        self,
        host: Host,
        request: WordCountRequest[Iterator[T]],
        local: WordCountRequest[Iterator[T]] | None = None,
    ) -> Generator[T]:
        """Yield each part of a reply as it arrives. Closing the generator ends the request.

        ``local`` is sent instead of ``request`` to a local fork server, which can reply with bytes.
        Raises HostError if the host is unreachable or the request fails.
        """
        self._refuse_if_stalled(host, request)
        output = self._stream(self.connector(host), request, local or request)
        with self._explaining_power_cuts(host):
            try:
                yield from _decode_stream(host, output)
            except CommandFailed as error:
                raise _command_error(host, error.result) from error
            except ConnectorError as error:
                raise HostError(host.name, error) from error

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

    def _refuse_if_stalled(self, host: Host, request: WordCountRequest[T]) -> None:
        if request.writes == "required":
            self.require_writable_disk(host)
        elif request.writes == "optional":
            self.require_writable_disk(host, patience=0)

    @contextmanager
    def _explaining_power_cuts(self, host: Host) -> Iterator[None]:
        """If a request fails during a power cut, name the cut as the cause of its HostError."""
        started_at = time.monotonic()
        try:
            yield
        except HostError as error:
            reason = self.explain_failure(host, error.reason, time.monotonic() - started_at)
            if reason == error.reason:
                raise
            raise HostError(host.name, reason) from error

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

    def _run(self, host: Host, request: WordCountRequest[T]) -> ShellResult:
        """Run a request through the host's fork server if possible, or else through a shell."""
        connector = self.connector(host)
        words, stdin = request.command_line()
        timeout = request.timeout

        try:
            with suppress(NoServer):
                return local_fork_server.run(self.inventory, connector, words, stdin, timeout)

            command = self._shell_command(host, words)
            return connector.run(command, stdin=stdin, check=False, timeout=timeout)
        except ConnectorError as error:
            if isinstance(error, CommandTimedOut):  # a stall may have begun during the request
                self.require_writable_disk(host, patience=0)
            raise HostError(host.name, error) from error

    def _stream(
        self, connector: Connector, request: WordCountRequest[T], local: WordCountRequest[T]
    ) -> Iterator[str | bytes]:
        """Yield the output of `local` from a fork server, or else of `request` from a shell."""
        try:
            words, _ = local.command_line()
            yield from local_fork_server.stream(self.inventory, connector, words)
        except NoServer:
            words, _ = request.command_line()
            yield from connector.stream(self._shell_command(connector.host, words))

    def _shell_command(self, host: Host, words: list[str]) -> str:
        """Return the shell command that runs `python -m wc WORDS` on a host as the worker user.

        If that fails because the host is not provisioned, the exit code is NO_PYTHON.
        """
        folder = self.inventory.folder(host)
        user = self.inventory.worker_user
        python = f"{folder}/env/bin/python"

        command, *options = words
        arguments = [python, "-P", "-m", "wc", command, "--config", f"{folder}/etc/wc.json"]
        run_wc = f"{run_as(user)}{shlex.join(arguments + options)}"

        is_provisioned = f"[ -x {python} ] && id {shlex.quote(user)} >/dev/null 2>&1"
        on_failure = f"code=$?; {is_provisioned} || code={NO_PYTHON}; exit $code"
        return f"{run_wc} || {{ {on_failure}; }}"


def _decode_stream(host: Host, output: Iterator[str | bytes]) -> Iterator[Any]:
    """Yield the JSON objects and blocks of bytes in a command's output, and skip any other text."""
    for part in output:
        if isinstance(part, bytes):
            yield part
        elif part.startswith("{"):
            try:
                message = json.loads(part)
            except json.JSONDecodeError:
                next(output, None)  # if the command has died, this raises the reason
                raise HostError(host.name, "The response was cut short.") from None
            yield message


def _command_error(host: Host, result: ShellResult) -> HostError:
    """Build the HostError for a failed command, suggesting a fix if the cause is known."""
    if result.exit_code == NO_PYTHON:
        return HostError(host.name, NOT_PROVISIONED)

    if result.exit_code == KILLED:
        return HostError(host.name, "The command was killed.")

    message = result.stderr.strip()
    is_data = message.startswith('{"')  # a stream's last line may be data rather than an error
    if not message or is_data:
        message = f"The command failed with exit code {result.exit_code}."
    elif message.startswith("Traceback"):  # only the last line is useful to the user
        message = message.splitlines()[-1]
    return HostError(host.name, message)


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
