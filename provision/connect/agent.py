"""Call the agent on a host (provision/agent/): a request goes out, and its result comes back.

Normally this runs the agent that `provision` installed. If a host has another version, or none, the
controller sends its own copy along with the request. That is how `status`, `heal` and `destroy`
work on a host that has not been upgraded, and `provision` on one whose environment is broken.
"""

import json
import shlex
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any, TypeVar

from provision.agent.protocol import OUTDATED, ErrorKind, Request, encode
from provision.build.cache import PACKAGES
from provision.connect.contract import CommandFailed, Connector, ConnectorError, ShellResult

R = TypeVar("R")

#: Exit codes of our shell commands: the host has no Python environment, or one without the agent.
NO_PYTHON, NO_AGENT = 127, 126
NOT_PROVISIONED = "The host is not provisioned. Run `fab provision`."
#: Imports the modules on the first line of standard input from memory, and runs the agent.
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

#: A faster way to run the installed agent, which returns None where it does not apply.
shortcut: Callable[[Connector, str, Request[Any]], ShellResult | None] | None = None


class AgentError(ConnectorError):
    """The host was reached, but could not carry out a request. `cause` says why, for programs."""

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
) -> R:
    """Have the host with this data folder run a request. Raises AgentError and ConnectorError.

    `python` is a shell word for the Python to use if the host's environment does not work.
    """

    def run(command: str, stdin: str) -> ShellResult:
        seconds = request.timeout()
        return connector.run(command, stdin=stdin, check=False, timeout=seconds, outside=outside)

    done = shortcut(connector, folder, request) if shortcut and not outside else None
    try:
        result: R = _result(connector, done or run(_installed(folder), _json(request)))
    except AgentError as error:
        is_broken = python and error.cause != "failed"
        if request.needs_installed_agent or not (is_broken or error.cause == "outdated"):
            raise
        result = _result(connector, run(*with_own_copy(python or _python(folder), folder, request)))
    return result


def follow(connector: Connector, folder: str, request: Request[R]) -> Iterator[R]:
    """Yield the results of a request that has several. Raises AgentError and ConnectorError."""

    def results(command: str, stdin: str) -> Iterator[R]:
        try:
            for line in connector.stream(f"{{ {command}; }} <<'END'\n{stdin}\nEND"):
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
def unless_unprovisioned() -> Iterator[None]:
    """Leave the block without an error if the host turns out not to be provisioned."""
    try:
        yield
    except AgentError as error:
        if error.cause != "not_provisioned":
            raise


def shell_command(folder: str, request: Request[Any]) -> str:
    """Return a shell command that has the installed agent run a request, and fails if that does."""
    return f"printf %s {shlex.quote(_json(request))} | {_agent(folder)}"


def with_own_copy(python: str, folder: str, request: Request[Any]) -> tuple[str, str]:
    """Return a shell command and its input, which run a request with this controller's agent."""
    return f"{python} -I -c {shlex.quote(BOOTSTRAP)} {folder}", f"{_sources()}\n{_json(request)}"


def installed_at(folder: str) -> str:
    """Return a glob that matches if a host's environment has an agent."""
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

    sources = {"provision": ""}
    for package in ("provision/agent", "cgroups"):
        for path in (PACKAGES / package).rglob("*.py"):
            name = ".".join(path.relative_to(PACKAGES).with_suffix("").parts)
            sources[name.removesuffix(".__init__")] = path.read_text("utf-8")
    return base64.b64encode(zlib.compress(json.dumps(sources).encode(), 1)).decode()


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
