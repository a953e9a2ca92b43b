"""Run `python -m wc ...` on a cluster's hosts and parse the JSON output.

All job state lives on the hosts. The commands run there as the worker user, so the controller does
not need a Redis connection or password.
"""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable, Generator, Iterable, Iterator
from typing import TYPE_CHECKING, Any, TypeVar

from faultline.wc_client import local_command
from faultline.wc_client.local_command import NoServer
from provision.agent.protocol import OUTDATED
from provision.connect.agent import NO_PYTHON, NOT_PROVISIONED
from provision.connect.contract import CommandFailed, ConnectorError, ShellResult, run_as
from provision.connect.hosts import Hosts, results_or_raise
from provision.host.layout import FORMAT
from provision.inventory.model import Host, Inventory
from provision.named_inventory import require_counting

if TYPE_CHECKING:  # slow to import
    from wc.jobs.spec import JobSpec

#: A response that has no dedicated type in wc/core/records.py.
Answer = dict[str, Any]
T = TypeVar("T")

#: The default command timeout. Long-running commands, such as a recount, have no timeout.
ANSWER_SECONDS = 120.0
#: argparse's exit code for usage errors. `python -m wc` exits with 1 for all other errors.
UNKNOWN_COMMAND = 2


class HostError(ConnectorError):
    """A host is unreachable, or a command failed on it."""

    def __init__(self, host: str, reason: object, exit_code: int | None = None) -> None:
        self.is_outdated = exit_code == UNKNOWN_COMMAND
        self.host, self.reason = host, str(reason).removeprefix(f"{host}: ")
        super().__init__(f"{host}: {self.reason}")


class JobHosts(Hosts):
    """Connections to a cluster's hosts, with methods for running `python -m wc` commands.

    Raises UsageError if word counting is disabled in the inventory. Set `may_only_run` to skip this
    check.
    """

    def __init__(self, inventory: Inventory, *, may_only_run: bool = False) -> None:
        if not may_only_run:
            require_counting(inventory)
        super().__init__(inventory)

    def ask(
        self,
        host: Host,
        *words: str,
        stdin: str | None = None,
        timeout: float | None = ANSWER_SECONDS,
    ) -> Any:
        """Run ``python -m wc WORDS`` on a host and return its parsed output.

        The command runs as the worker user. `timeout` is in seconds. Raises HostError on failure.
        """
        connector = self.connector(host)
        try:
            try:
                result = local_command.run(self.inventory, connector, [*words], stdin, timeout)
            except NoServer:
                command = self._command(host, *words)
                result = connector.run(command, stdin=stdin, check=False, timeout=timeout)
        except ConnectorError as error:
            raise HostError(host.name, error) from error
        if result.exit_code != 0:
            raise _failure(host, result)
        return json.loads(result.stdout.splitlines()[-1])

    def stream(self, host: Host, *words: str) -> Generator[Answer, None, None]:
        """Run a command and yield each JSON object as it is printed.

        Raises HostError if the host is unreachable or the command fails.
        """
        connector = self.connector(host)

        def lines() -> Iterator[str]:
            try:
                yield from local_command.stream(self.inventory, connector, [*words])
            except NoServer:
                yield from connector.stream(self._command(host, *words))

        try:
            for line in (output := lines()):
                if line.startswith("{"):
                    try:
                        yield json.loads(line)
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

    def ask_each(self, hosts: Iterable[Host], *words: str, **options: Any) -> dict[str, Any]:
        """Run a command on each host, and return the results keyed by host name.

        If the command fails on a host, that host's result is a HostError. If it fails on every
        host, HostError is raised.
        """
        results = self.on_all(lambda host: self.ask(host, *words, **options), hosts)
        if all(isinstance(result, HostError) for result in results.values()):
            results_or_raise(results)
        return results

    def origins(self, spec: JobSpec) -> list[Host]:
        """Return the hosts that queue a job's splits, skipping any no longer in the inventory."""
        by_name = {host.name: host for host in self.inventory.hosts}
        return [by_name[name] for name in spec.origins if name in by_name]

    def first(self, work: Callable[[Host], T], hosts: Iterable[Host] | None = None) -> T:
        """Call `work` on each host in turn, and return the first successful result.

        If every call fails, raise the first HostError.
        """
        failed: HostError | None = None
        for host in self.inventory.hosts if hosts is None else hosts:
            try:
                return work(host)
            except HostError as error:
                failed = failed or error
        assert failed is not None  # an inventory has hosts  # noqa: S101
        raise failed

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
    text = result.stderr.strip()
    if not text or text.startswith('{"'):  # a stream's last line may be data rather than an error
        text = f"The command failed with exit code {result.exit_code}."
    if text.startswith("Traceback"):  # only the last line is useful to the user
        text = text.splitlines()[-1]
    known = {NO_PYTHON: NOT_PROVISIONED, UNKNOWN_COMMAND: OUTDATED}
    return HostError(host.name, known.get(result.exit_code, text), result.exit_code)
