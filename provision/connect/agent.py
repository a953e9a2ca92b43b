"""Send requests to the agent on a host (provision/agent/) and read its replies.

Normally this runs the agent that `provision` installed. If that agent is missing or is a different
version, the controller sends its own copy along with the request. This lets `status`, `heal` and
`destroy` work on a host that has not been upgraded, and lets `provision` repair a broken
environment.
"""

import json
import shlex
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any, TypeVar

from provision.agent.protocol import OUTDATED, ErrorKind, Request, encode
from provision.connect.contract import (
    CommandFailed,
    CommandTimedOut,
    Connector,
    ConnectorError,
    ShellResult,
)
from provision.software.cache import PACKAGES

R = TypeVar("R")

#: Exit codes that our shell wrapper uses for a missing Python environment and a missing agent.
NO_PYTHON, NO_AGENT = 127, 126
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
        self.cause, self.reason = cause, NOT_PROVISIONED if cause == "not_provisioned" else reason
        super().__init__(f"{host}: {self.reason}")


def call(
    connector: Connector,
    folder: str,
    request: Request[R],
    *,
    python: str = "",
    outside: bool = False,
    is_damaged: bool = False,
) -> R:
    """Run a request on the host whose data directory is `folder`, and return the result.

    `python` is a shell expression for a fallback interpreter, used if the host's environment is
    broken. Set `is_damaged` if it is known to be, so that none of its code is run.

    Raises AgentError if the request fails, or ConnectorError if the host is unreachable.
    """

    def run(command: str, stdin: str) -> ShellResult:
        seconds = request.timeout()
        try:
            return connector.run(
                command, stdin=stdin, check=False, timeout=seconds, outside=outside
            )
        except CommandTimedOut:
            raise CommandTimedOut(connector.host.name, type(request).__name__, seconds) from None

    result: R
    if is_damaged:
        result = _result(connector, run(*with_own_copy(python, folder, request)))
        return result
    done = shortcut(connector, folder, request) if shortcut and not outside else None
    try:
        result = _result(connector, done or run(_installed(folder), _json(request)))
    except AgentError as error:
        is_broken = python and error.cause != "failed"
        if request.needs_installed_agent or not (is_broken or error.cause == "outdated"):
            raise
        result = _result(connector, run(*with_own_copy(python or _python(folder), folder, request)))
    return result


def follow(connector: Connector, folder: str, request: Request[R]) -> Iterator[R]:
    """Yield the results of a streaming request.

    Raises AgentError if the request fails, or ConnectorError if the host is unreachable.
    """

    def results(command: str, stdin: str) -> Iterator[R]:
        try:
            for line in connector.stream(command, stdin):
                if line.startswith("{"):
                    yield _result(connector, ShellResult(command, 0, line, ""))
        except CommandFailed as error:
            _result(connector, error.result)

    try:
        yield from results(_installed(folder), _json(request))
    except AgentError as error:
        if error.cause != "outdated":
            raise
        yield from results(*with_own_copy(_python(folder), folder, request))


@contextmanager
def ignore_unprovisioned() -> Iterator[None]:
    """Suppress the error that is raised when a host is not provisioned."""
    try:
        yield
    except AgentError as error:
        if error.cause != "not_provisioned":
            raise


def shell_command(folder: str, request: Request[Any]) -> str:
    """Build a shell command that sends a request to the agent installed on a host.

    The command exits with a nonzero code if the request fails.
    """
    return f"printf %s {shlex.quote(_json(request))} | {_agent(folder)}"


def with_own_copy(python: str, folder: str, request: Request[Any]) -> tuple[str, str]:
    """Return the shell command and stdin for running a request without an installed agent.

    The controller's own copy of the agent code is sent along with the request.
    """
    return f"{python} -I -c {shlex.quote(BOOTSTRAP)} {folder}", f"{_sources()}\n{_json(request)}"


def installed_at(folder: str) -> str:
    """Return a glob for the agent's install location on a host."""
    return f"{folder}/env/lib/python3*/site-packages/provision/agent"


def _python(folder: str) -> str:
    return f"{folder}/env/bin/python"


def _agent(folder: str) -> str:
    return f"{_python(folder)} -I -m provision.agent {folder}"


def _installed(folder: str) -> str:
    return (
        f"[ -x {_python(folder)} ] || exit {NO_PYTHON}; [ -d {installed_at(folder)} ] || exit"
        f" {NO_AGENT}; exec {_agent(folder)}"
    )


def _json(request: Request[Any]) -> str:
    return json.dumps(encode(request))


@cache
def _sources() -> str:
    import base64  # noqa: PLC0415 - few calls need these
    import zlib  # noqa: PLC0415

    sources = {"provision": "", "cgroups.common": ""}
    for package in ("provision/agent", "cgroups", "faultline_common"):
        for path in (PACKAGES / package).rglob("*.py"):
            name = ".".join(path.relative_to(PACKAGES).with_suffix("").parts)
            sources[name.removesuffix(".__init__")] = path.read_text("utf-8")
    # This copy of `cgroups` hides the host's, from which an older word count imports these modules.
    for name in ("files.atomic_file", "files.file_locks", "waiting", "wording"):
        sources[f"cgroups.common.{name.rpartition('.')[2]}"] = sources[f"faultline_common.{name}"]
    return base64.b64encode(zlib.compress(json.dumps(sources).encode())).decode()


def _result(connector: Connector, done: ShellResult) -> Any:
    host = connector.host.name
    if done.exit_code == NO_PYTHON:
        raise AgentError(host, "not_provisioned", NOT_PROVISIONED)
    if done.exit_code == NO_AGENT:
        raise AgentError(host, "outdated", OUTDATED)
    try:
        reply = json.loads(done.stdout.splitlines()[-1])
    except (IndexError, ValueError):
        detail = done.stderr.strip().rpartition("\n")[2] or f"exit code {done.exit_code}"
        raise AgentError(host, "crashed", f"The agent did not reply: {detail}") from None
    if "error" in reply:
        raise AgentError(host, reply["error"]["kind"], reply["error"]["message"])
    return reply["result"]
