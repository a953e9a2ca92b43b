"""Send requests to the word count on a cluster's hosts (see wc/requests/).

All job state lives on the hosts. The requests run there as the worker user, so the controller does
not need a Redis connection or password.
"""

from __future__ import annotations

import json
import secrets
import shlex
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, TypeVar, cast

from faultline.cluster.wc_client import local_fork_server, old_hosts
from faultline.cluster.wc_client.local_fork_server import NoServer
from provision.agent.protocol import OUTDATED, Request
from provision.connect.agent import NO_PYTHON, NOT_PROVISIONED
from provision.connect.contract import CommandFailed, Connector, ConnectorError, ShellResult, run_as
from provision.connect.hosts import Hosts, results_or_raise
from provision.inventory.schema import Host, Inventory
from provision.named_inventory import require_counting
from wc.protocol.versions import FORMAT
from wc.requests.word_count_request import WordCountRequest

if TYPE_CHECKING:  # slow to import
    from wc.jobs.spec import JobSpec

#: A JSON object that has no dedicated type.
Answer = dict[str, Any]
T = TypeVar("T")

#: argparse's exit code for usage errors. `python -m wc` exits with 1 for all other errors.
UNKNOWN_COMMAND = 2
#: The timeout for removing a temporary file.
REMOVE_SECONDS = 30


class HostError(ConnectorError):
    """A host is unreachable, or a command failed on it."""

    def __init__(self, host: str, reason: object) -> None:
        self.host, self.reason = host, str(reason).removeprefix(f"{host}: ")
        super().__init__(f"{host}: {self.reason}")


class OutdatedHost(HostError):
    """A host runs an older version of faultline, which does not know the request."""


class JobHosts(Hosts):
    """Connections to a cluster's hosts, which accept the word count's requests too.

    Raises UsageError if word counting is disabled in the inventory. Set `may_only_run` to skip this
    check.
    """

    def __init__(self, inventory: Inventory, *, may_only_run: bool = False) -> None:
        if not may_only_run:
            require_counting(inventory)
        super().__init__(inventory)

    def call(self, host: Host, request: Request[T] | WordCountRequest[T], **options: Any) -> T:
        """Send a request to a host's word count or agent, and return the reply.

        Raises HostError if a request to the word count fails, or if the host is unreachable.
        """
        if isinstance(request, Request):
            return super().call(host, request, **options)
        for version in old_hosts.versions_of(request):
            result = self._run(host, version)
            if result.exit_code != UNKNOWN_COMMAND:
                break
        if result.exit_code != 0:
            raise _failure(host, result)
        reply: T = old_hosts.upgrade(request.command, json.loads(result.stdout.splitlines()[-1]))
        return reply

    def call_with_progress(
        self, host: Host, request: WordCountRequest[T], report: Callable[[int, int], None]
    ) -> T:
        """Like `call`, but call ``report(done, total)`` during the request. The total may be 0."""
        for line in self.follow(host, cast(WordCountRequest[Iterator[Any]], request)):
            if "done" not in line:
                reply: T = line
            else:
                report(line["done"], line.get("of", 0))
        return reply

    def follow(
        self,
        host: Host,
        request: WordCountRequest[Iterator[T]],
        local: WordCountRequest[Iterator[T]] | None = None,
    ) -> Generator[T, None, None]:
        """Yield each part of a reply as it arrives. Closing the generator ends the request.

        ``local`` is sent instead of ``request`` to a local fork server, which can reply with bytes.
        Raises HostError if the host is unreachable or the request fails.
        """
        connector = self.connector(host)

        def lines() -> Iterator[str | bytes]:
            try:
                words, _ = (local or request).command_line()
                yield from local_fork_server.stream(self.inventory, connector, words)
            except NoServer:
                words, _ = request.command_line()
                yield from connector.stream(self._command(host, *words))

        try:
            for line in (output := lines()):
                if isinstance(line, bytes):
                    yield cast(T, line)
                elif line.startswith("{"):
                    try:
                        yield old_hosts.upgrade(request.command, json.loads(line))
                    except json.JSONDecodeError:
                        next(output, None)  # if the command has died, this raises the reason
                        raise HostError(host.name, "The response was cut short.") from None
        except CommandFailed as error:
            raise _failure(host, error.result) from error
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
        for name, result in self.each(work, hosts).items():
            if not isinstance(result, Exception):
                results[name] = result
            elif isinstance(result, ConnectorError):
                results[name] = result if isinstance(result, HostError) else HostError(name, result)
            else:
                raise result
        return results

    def call_each(
        self, hosts: Iterable[Host], request: WordCountRequest[T]
    ) -> dict[str, T | HostError]:
        """Send a request to several hosts at once, and return each host's reply or error."""
        return self.on_all(lambda host: self.call(host, request), hosts)

    def call_reachable(
        self, hosts: Iterable[Host], request: WordCountRequest[T]
    ) -> dict[str, T | HostError]:
        """Like `call_each`, but raise HostError if the request fails on every host."""
        results = self.call_each(hosts, request)
        if all(isinstance(result, HostError) for result in results.values()):
            results_or_raise(results)
        return results

    def call_first(self, hosts: Iterable[Host], request: WordCountRequest[T]) -> T:
        """Send a request to each host in turn, and return the first successful reply."""
        return self.first(lambda host: self.call(host, request), hosts)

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

    def _run(self, host: Host, request: WordCountRequest[Any]) -> ShellResult:
        connector, (words, stdin) = self.connector(host), request.command_line()
        try:
            with suppress(NoServer):
                return local_fork_server.run(
                    self.inventory, connector, words, stdin, request.timeout
                )
            command = self._command(host, *words)
            return connector.run(command, stdin=stdin, check=False, timeout=request.timeout)
        except ConnectorError as error:
            raise HostError(host.name, error) from error

    def _command(self, host: Host, *words: str) -> str:
        folder = self.inventory.folder(host)
        program = [f"{folder}/env/bin/python", "-P", "-m", "wc", words[0]]
        line = shlex.join([*program, "--config", f"{folder}/etc/wc.json", *words[1:]])
        user = self.inventory.worker_user
        is_provisioned = f"[ -x {program[0]} ] && id {shlex.quote(user)} >/dev/null 2>&1"
        failed = f"code=$?; {is_provisioned} || code={NO_PYTHON}; exit $code"
        return f"FAULTLINE_FORMAT={FORMAT} {run_as(user)}{line} || {{ {failed}; }}"


def _failure(host: Host, result: ShellResult) -> HostError:
    """Build the HostError for a failed command, suggesting a fix if the cause is known."""
    if result.exit_code == UNKNOWN_COMMAND:
        return OutdatedHost(host.name, OUTDATED)
    text = result.stderr.strip()
    if not text or text.startswith('{"'):  # a stream's last line may be data rather than an error
        text = f"The command failed with exit code {result.exit_code}."
    if text.startswith("Traceback"):  # only the last line is useful to the user
        text = text.splitlines()[-1]
    return HostError(host.name, NOT_PROVISIONED if result.exit_code == NO_PYTHON else text)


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
