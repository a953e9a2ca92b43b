"""Send requests to the agent on a host (provision/agent/) and read its replies.

Normally this runs the agent that `provision` installed. The controller can also send its own copy
along with the request, which lets `provision` and `destroy` work on a host whose environment is
missing or broken.
"""

import json
import shlex
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Any

from provision.agent.protocol import ErrorKind, Request, encode
from provision.connect.contract import (
    CommandFailed,
    CommandTimedOut,
    Connector,
    ConnectorError,
    ShellResult,
)
from provision.software.cache import PACKAGES

#: The exit code of our shell wrapper if the Python environment or its agent is missing.
NO_PYTHON = 127
NOT_PROVISIONED = "The host is not provisioned. Run `fab provision`."
#: Reads module sources from the first line of stdin, imports them from memory and runs the agent.
BOOTSTRAP = """
import base64, json, sys, zlib
from importlib.machinery import ModuleSpec
sources = json.loads(zlib.decompress(base64.b64decode(sys.stdin.readline())))
class Importer:
    def find_spec(self, name, *_):
        return ModuleSpec(name, self, is_package=True) if name in sources else None
    def create_module(self, spec): pass
    def exec_module(self, module):
        exec(compile(sources[module.__name__], module.__name__, "exec"), vars(module))
sys.meta_path.insert(0, Importer())
from provision.agent.__main__ import main
main(sys.argv[1])
"""

#: An optional fast path for running the installed agent. It returns None if it does not apply.
shortcut: Callable[[Connector, str, Request[Any]], ShellResult | None] | None = None


class AgentError(ConnectorError):
    """The host is reachable, but the request failed. `cause` is a machine-readable reason."""

    def __init__(self, host: str, cause: ErrorKind, reason: str) -> None:
        self.cause = cause
        self.reason = NOT_PROVISIONED if cause == "not_provisioned" else reason
        super().__init__(f"{host}: {self.reason}")


def call[R](
    connector: Connector,
    folder: str,
    request: Request[R],
    *,
    python: str = "",
    outside: bool = False,
    is_damaged: bool = False,
) -> R:
    """Run a request on the host whose data directory is `folder`, and return the result.

    - `python`: a shell expression for an interpreter that can run our own copy of the agent. If it
      is given, we send that copy in case the installed agent is missing or broken.
    - `outside`: give the request network access beyond the cluster.
    - `is_damaged`: send our copy without trying the installed agent.

    Raises AgentError if the request fails, or ConnectorError if the host is unreachable.
    """
    if not is_damaged:
        try:
            if shortcut and not outside and (done := shortcut(connector, folder, request)):
                result: R = _parse_reply(connector, done)
                return result
            return _send(connector, request, _installed_command(folder), _json(request), outside)
        except AgentError as error:
            is_agent_working = error.cause == "failed"  # it was the request that failed
            if is_agent_working or not python:
                raise

    command, stdin = with_own_copy(python, folder, request)
    return _send(connector, request, command, stdin, outside)


def _send[R](
    connector: Connector, request: Request[R], command: str, stdin: str, outside: bool
) -> R:
    """Run a shell command that starts an agent for `request`, and return the agent's result."""
    seconds = request.timeout()
    try:
        done = connector.run_bytes(command, stdin, timeout=seconds, outside=outside)
    except CommandTimedOut:
        # The request's name means more to the user than the shell command does.
        raise CommandTimedOut(connector.host.name, type(request).__name__, seconds) from None

    result: R = _parse_reply(connector, done.decode(command))
    return result


def follow[R](connector: Connector, folder: str, request: Request[R]) -> Iterator[R]:
    """Yield the results of a streaming request.

    Raises AgentError if the request fails, or ConnectorError if the host is unreachable.
    """
    command = _installed_command(folder)
    try:
        for line in connector.stream(command, _json(request)):
            if line.startswith("{"):  # any other line is from the agent's standard error
                reply = ShellResult(command, exit_code=0, stdout=line, stderr="")
                yield _parse_reply(connector, reply)
    except CommandFailed as error:
        _parse_reply(connector, error.result)  # raises the AgentError that explains the failure


@contextmanager
def ignore_unprovisioned() -> Iterator[None]:
    """Suppress the error that is raised when a host is not provisioned."""
    try:
        yield
    except AgentError as error:
        if error.cause != "not_provisioned":
            raise


def shell_command[R](folder: str, request: Request[R]) -> str:
    """Build a shell command that sends a request to the agent installed on a host.

    The command exits with a nonzero code if the request fails.
    """
    return f"printf %s {shlex.quote(_json(request))} | {_agent(folder)}"


def with_own_copy[R](python: str, folder: str, request: Request[R]) -> tuple[str, str]:
    """Return the shell command and stdin for running a request without an installed agent.

    The controller's own copy of the agent code is sent along with the request.
    """
    command = f"{python} -I -c {shlex.quote(BOOTSTRAP)} {folder}"
    stdin = f"{_packed_sources()}\n{_json(request)}"
    return command, stdin


def installed_at(folder: str) -> str:
    """Return a glob for the agent's install location on a host."""
    return f"{folder}/env/lib/python3*/site-packages/provision/agent"


def _python(folder: str) -> str:
    return f"{folder}/env/bin/python"


def _agent(folder: str) -> str:
    return f"{_python(folder)} -I -m provision.agent {folder}"


def _installed_command(folder: str) -> str:
    """Return a shell command that starts the installed agent, or exits with NO_PYTHON."""
    is_installed = f"[ -x {_python(folder)} ] && [ -d {installed_at(folder)} ]"
    return f"{is_installed} || exit {NO_PYTHON}; exec {_agent(folder)}"


def _json[R](request: Request[R]) -> str:
    return json.dumps(encode(request))


@cache
def _packed_sources() -> str:
    """Return the agent's source code as one line of text, which BOOTSTRAP unpacks."""
    import base64  # noqa: PLC0415 - few calls need these
    import zlib  # noqa: PLC0415

    compressed = zlib.compress(json.dumps(_sources()).encode())
    return base64.b64encode(compressed).decode()


def _sources() -> dict[str, str]:
    """Return the source code of every module that the agent needs, by module name."""
    sources = {"provision": ""}  # an empty parent package
    for package in ("provision/agent", "cgroups", "faultline_common"):
        for path in (PACKAGES / package).rglob("*.py"):
            sources[_module_name(path)] = path.read_text("utf-8")
    return sources


def _module_name(source_file: Path) -> str:
    parts = source_file.relative_to(PACKAGES).with_suffix("").parts
    return ".".join(parts).removesuffix(".__init__")


def _parse_reply(connector: Connector, done: ShellResult) -> Any:
    """Return the result in an agent's output. Raises AgentError if there is none."""
    host = connector.host.name
    if done.exit_code == NO_PYTHON:
        raise AgentError(host, "not_provisioned", NOT_PROVISIONED)

    try:
        reply = json.loads(done.stdout.splitlines()[-1])
    except IndexError, ValueError:
        _, _, last_error_line = done.stderr.strip().rpartition("\n")
        detail = last_error_line or f"exit code {done.exit_code}"
        raise AgentError(host, "crashed", f"The agent did not reply: {detail}") from None

    if "error" in reply:
        error = reply["error"]
        raise AgentError(host, error["kind"], error["message"])
    return reply["result"]
