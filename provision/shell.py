"""`fab exec` and `fab shell`: run arbitrary commands inside a local cluster, or as a program."""

from __future__ import annotations

import os
import shlex
import signal
import subprocess
import sys
from contextlib import closing, suppress
from typing import NoReturn, TypedDict

from cgroups import dispositions
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.result import Listener, Result
from provision import system_programs
from provision.agent.faults.engine import ListFaults
from provision.agent.traits import Trait
from provision.clusters.named_inventory import named_hosts
from provision.connect import agent, proxies
from provision.connect.agent_pool import AgentPool
from provision.connect.contract import ConnectorError, host_environment
from provision.connect.factory import capabilities, connect
from provision.connect.hosts import Hosts
from provision.connect.placement import remapped_address_error
from provision.host.programs import isolation_prefix, program_commands, program_files
from provision.inventory.fields import nearest
from provision.inventory.schema import Host, Inventory

#: How much of a failed command's error output to quote.
ERROR_CHARACTERS = 1000


class ExecResult(TypedDict):
    """The result of running a shell command on a host."""

    #: The command's exit code.
    exit_code: int
    #: What the command wrote to standard output.
    output: str
    #: What the command wrote to standard error.
    errors: str


def run(
    inventory: Inventory, host: Host | None, line: str, listener: Listener
) -> Result[ExecResult]:
    """Run a shell command. In interactive use, the command replaces this process."""
    words = [*_enter(inventory, host, line), "sh", "-c", line]
    _warn_of_skew(inventory, host, listener)
    return _run_locally(words, _environment(inventory), listener)


def run_as_program(
    inventory: Inventory, host_name: str | None, process: str, line: str, listener: Listener
) -> Result[ExecResult]:
    """Run a shell command with the user, directory, environment and placeholders of a program.

    The default host is the first one that runs the program. Raises UsageError if none does.
    """
    names = [program.name for program in inventory.programs]
    if process not in names:
        raise UsageError(
            f"--process must be one of your programs, got {process!r}. {nearest(process, names)}"
        )
    program = inventory.program(process)
    its_hosts = [inventory.host(name) for name in program.hosts]
    host = named_hosts(inventory, "--host", host_name, allowed=its_hosts)[0]

    _warn_of_skew(inventory, host, listener)
    filled_line = program_files.Installation(program, inventory, host).fill(line)
    words = program_commands.run_as(inventory, host, program, ["sh", "-c", filled_line])
    if capabilities(inventory).is_local:
        return _run_locally(
            [*_enter_network(inventory, host), *words], host_environment(), listener
        )
    return _run_remotely(inventory, host, words, listener)


def _run_remotely(
    inventory: Inventory, host: Host, words: list[str], listener: Listener
) -> Result[ExecResult]:
    """Run a command on an SSH host, without any input. Its output is shown when it has finished."""
    with Hosts(inventory) as hosts:
        done = hosts.connector(host).run(shlex.join(words), check=False, timeout=None)

    if listener.is_person:
        sys.stdout.write(done.stdout)
        sys.stdout.flush()
        sys.stderr.write(done.stderr)
        sys.exit(done.exit_code)
    return _result(ExecResult(exit_code=done.exit_code, output=done.stdout, errors=done.stderr))


def _run_locally(
    words: list[str], environment: dict[str, str], listener: Listener
) -> Result[ExecResult]:
    if listener.is_person:
        _replace_this_process(words, environment)

    done = subprocess.run(
        words, env=environment, capture_output=True, text=True, errors="replace", check=False
    )
    return _result(ExecResult(exit_code=done.returncode, output=done.stdout, errors=done.stderr))


def _result(answer: ExecResult) -> Result[ExecResult]:
    last_errors = answer["errors"].strip()[-ERROR_CHARACTERS:]
    reason = f"exit code {answer['exit_code']}: {last_errors}"
    reason = reason.rstrip(": ")  # in case there was no error output
    # `passed_on` makes the shell command's exit code our own.
    return Result(answer, failed=reason, passed_on=answer["exit_code"])


def shell(inventory: Inventory, host: Host | None, listener: Listener) -> NoReturn:
    words = [*_enter(inventory, host), os.environ.get("SHELL") or "sh"]
    if not listener.is_person:
        raise UsageError(
            "`fab shell` is interactive and does not support --json. Use `fab exec` instead."
        )
    _warn_of_skew(inventory, host, listener)
    _replace_this_process(words, _environment(inventory))


def _warn_of_skew(inventory: Inventory, host: Host | None, listener: Listener) -> None:
    """Point out that a skewed clock does not affect the command, or the fault would look broken."""
    if host is None:
        return

    faults = []
    # The agent has to end before the command replaces this process, so it has a pool of its own.
    with (
        suppress(ConnectorError),  # the user may need the command to repair a broken host
        closing(connect(inventory, host)) as connector,
        closing(AgentPool()) as pool,
    ):
        faults = agent.call(connector, inventory.folder(host), ListFaults(), pool=pool)

    if any(Trait.SKEWS_CLOCK in fault.traits for fault in faults):
        listener.warn(
            f"warning: This command sees the real time. The clock fault on {host.name} only affects"
            " the programs that run there."
        )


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
    return [*_enter_network(inventory, host), *isolation_prefix.for_commands(inventory, host)]


def _enter_network(inventory: Inventory, host: Host) -> list[str]:
    connector = connect(inventory, host)
    if connector.lacks_network:
        raise UsageError(f"Host {host.name} does not exist yet. Run `fab provision` first.")
    return connector.enter()


def _replace_this_process(words: list[str], environment: dict[str, str]) -> NoReturn:
    sys.stdout.flush()
    for number in dispositions.IGNORED_BY_PYTHON:  # `nohup fab exec` must keep ignoring SIGHUP
        signal.signal(number, signal.SIG_DFL)
    os.execvpe(words[0], words, environment)  # noqa: S606 - the program is the user's
