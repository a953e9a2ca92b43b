"""`fab exec` and `fab shell`: run arbitrary commands inside a local cluster."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from typing import NoReturn, TypedDict

from cgroups import dispositions
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.result import Listener, Result
from provision import system_programs
from provision.connect import proxies
from provision.connect.factory import capabilities, connect
from provision.connect.placement import remapped_address_error
from provision.host import isolation_prefix
from provision.inventory.schema import Host, Inventory

#: How much of a failed command's error output to quote.
ERROR_CHARACTERS = 1000


class ExecResult(TypedDict):
    """The result of running a shell command inside a local cluster."""

    #: The command's exit code.
    exit_code: int
    #: What the command wrote to standard output.
    output: str
    #: What the command wrote to standard error.
    errors: str


Ran = ExecResult  # the name in earlier releases


def run(
    inventory: Inventory, host: Host | None, line: str, listener: Listener
) -> Result[ExecResult]:
    """Run a shell command. In interactive use, the command replaces this process."""
    words = [*_enter(inventory, host, line), "sh", "-c", line]
    environment = _environment(inventory)
    if listener.is_person:
        _replace_this_process(words, environment)

    done = subprocess.run(
        words, env=environment, capture_output=True, text=True, errors="replace", check=False
    )
    answer = ExecResult(exit_code=done.returncode, output=done.stdout, errors=done.stderr)

    last_errors = done.stderr.strip()[-ERROR_CHARACTERS:]
    reason = f"exit code {done.returncode}: {last_errors}"
    reason = reason.rstrip(": ")  # in case there was no error output
    # `passed_on` makes the shell command's exit code our own.
    return Result(answer, failed=reason, passed_on=done.returncode)


def shell(inventory: Inventory, host: Host | None, listener: Listener) -> NoReturn:
    words = [*_enter(inventory, host), os.environ.get("SHELL") or "sh"]
    if not listener.is_person:
        raise UsageError(
            "`fab shell` is interactive and does not support --json. Use `fab exec` instead."
        )
    _replace_this_process(words, _environment(inventory))


def _environment(inventory: Inventory) -> dict[str, str]:
    """Return the user's environment, adjusted to reach the hosts and to find redis-cli."""
    path = os.pathsep.join(system_programs.search_path())
    return {**os.environ, "PATH": path, **proxies.exemptions(inventory)}


def _enter(inventory: Inventory, host: Host | None, command_line: str = "") -> list[str]:
    """Return the prefix that runs a command in a host's network, using that host's hostname."""
    if not capabilities(inventory).is_local:
        raise UsageError("This command only works with local hosts. Use `ssh` for remote hosts.")
    if reason := remapped_address_error(inventory, command_line):
        raise UsageError(reason)
    if not host:
        return []

    connector = connect(inventory, host)
    if connector.lacks_network:
        raise UsageError(f"Host {host.name} does not exist yet. Run `fab provision` first.")
    return [*connector.enter(), *isolation_prefix.for_commands(inventory, host)]


def _replace_this_process(words: list[str], environment: dict[str, str]) -> NoReturn:
    sys.stdout.flush()
    for number in dispositions.IGNORED_BY_PYTHON:  # `nohup fab exec` must keep ignoring SIGHUP
        signal.signal(number, signal.SIG_DFL)
    os.execvpe(words[0], words, environment)  # noqa: S606 - the program is the user's
