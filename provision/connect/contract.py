"""The connector interface, for running commands and transferring files on a single host.

A host is a network namespace, a set of plain local processes, or a machine reached over SSH. Each
connector implements two primitives: running a script to completion and starting the agent.
It also declares capability flags, which callers should check instead of the connector's type.
"""

from __future__ import annotations

import hashlib
import os
import posixpath
import secrets
import shlex
import signal
import socket
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import BinaryIO, ClassVar

from faultline_common.reporting.exit_codes import CommandError
from provision.inventory.schema import Host
from provision.system_programs import PATH

# Login environments vary between hosts, so supervised programs get a fixed one.
ENVIRONMENT = {
    "PATH": PATH,
    "LANG": "C.UTF-8",
}
#: The only variable that hosts inherit from the controller (see faultline_common/host_speed.py).
INHERITED = "FAULTLINE_TIMEOUT_SCALE"
OUTPUT_CHARACTERS = 800  # how much trailing output to quote in an error
COMMAND_CHARACTERS = 200  # how much of a command to quote in an error


class ConnectorError(CommandError):
    """A host could not be reached, or a command on it failed."""

    kind = "host"


class ConnectionFailed(ConnectorError):
    """The host could not be reached, or the connection was lost."""


class CommandFailed(ConnectorError):
    """A command exited with a nonzero code."""

    def __init__(self, host: str, result: ShellResult) -> None:
        self.host = host
        self.result = result
        output = result.stderr.strip() or result.stdout.strip()
        self.reason = output[-OUTPUT_CHARACTERS:] or "(no message)"

        line = " ".join(result.command.split())
        if len(line) > COMMAND_CHARACTERS:
            line = f"{line[:COMMAND_CHARACTERS]}..."
        super().__init__(
            f"{host}: `{line}` failed with exit code {result.exit_code}: {self.reason}"
        )


class CommandTimedOut(ConnectorError):
    """A command timed out and was killed. It may still have taken effect."""

    def __init__(self, host: str, command: str, seconds: float) -> None:
        # Quote the command only if it is short and simple.
        is_long = len(command) > COMMAND_CHARACTERS
        is_script = any(character in command for character in "\n;|&$")
        subject = "A command" if is_long or is_script else f"`{command}`"
        self.reason = (
            f"{subject} timed out after {seconds:g} s and was killed. Check whether the host"
            " is overloaded, and try again."
        )
        super().__init__(f"{host}: {self.reason}")


@dataclass(frozen=True)
class ShellResult:
    command: str
    exit_code: int
    stdout: str
    stderr: str


@dataclass(frozen=True)
class RawResult:
    exit_code: int
    stdout: bytes
    stderr: bytes

    def decode(self, command: str) -> ShellResult:
        stdout = self.stdout.decode("utf-8", "replace")
        stderr = self.stderr.decode("utf-8", "replace")
        return ShellResult(command, self.exit_code, stdout, stderr)


@dataclass(frozen=True)
class Greeting:
    """A command that runs as root while a remote connection is opened, and so costs no round trip.

    `command` must be a single line. `receive` gets its output, along with anything that the login
    shell printed, and raises an exception if the connection must not be used.
    """

    command: str
    receive: Callable[[str], None]


@dataclass(frozen=True)
class Session:
    """A long-lived command. Call `release` once it has ended, to free the connection it used."""

    process: subprocess.Popen[bytes]
    release: Callable[[], None] = lambda: None


class Connector(ABC):
    """A thread-safe connection that runs commands on one host as root.

    Any thread may call `close`. If the whole cluster runs as a single user, commands run as that
    user instead of root.
    """

    #: Whether hosts share this machine's files, programs and memory.
    is_local: ClassVar[bool] = False
    #: Whether each host has its own network stack, so that packets can be dropped and delayed.
    has_firewall: ClassVar[bool] = True
    #: Whether provisioning creates a network namespace for each host. `network` is its path.
    has_namespace: ClassVar[bool] = False
    network: Path | None = None

    def __init__(self, host: Host) -> None:
        self.host = host
        self.greeting: Greeting | None = None
        self._ended = False
        self._close_callbacks: set[Callable[[], None]] = set()

    @abstractmethod
    def _execute(
        self, script: str, stdin: bytes | None, timeout: float | None, outside: bool
    ) -> RawResult | None:
        """Run a shell script to completion. Return None if it timed out and was killed."""

    def start(
        self, command: str, connection: socket.socket, errors: BinaryIO, *, outside: bool
    ) -> Session:
        """Start a one-line shell command whose input and output are `connection`.

        Closing the connector does not end the command. Raises ConnectionFailed.
        """
        raise NotImplementedError

    def identity(self, *, outside: bool) -> Hashable:
        """Return a value that is equal for all connectors whose commands run in the same place."""
        return outside

    def open(self) -> None:  # noqa: B027 - local hosts have no connection
        """Connect now instead of on first use. Raises ConnectionFailed if that fails."""

    @abstractmethod
    def close(self) -> None:
        """Close the connection and kill any running commands. Safe to call more than once."""

    @property
    def lacks_network(self) -> bool:
        """Whether the host's network namespace is missing.

        If it is missing, commands must be run with `outside=True`.
        """
        return self.network is not None and not namespace_exists(self.network)

    def enter(self) -> list[str]:
        """Return the command prefix that runs a local program in the host's network.

        Raises ConnectionFailed if the host is remote or unreachable.
        """
        raise ConnectionFailed(f"{self.host.name} is a remote host. Use `ssh` to reach it.")

    def command_line(self, words: list[str]) -> list[str]:
        """Return a local command line that runs `words` on the host as root.

        Raises ConnectionFailed if the host cannot be reached from this machine.
        """
        return [*self.enter(), "env", "-i", f"HOME={Path.home()}", f"PATH={PATH}", *words]

    def end(self) -> None:
        """Close the connection permanently, so that further use raises ConnectionFailed."""
        self._ended = True
        self.close()

    @contextmanager
    def on_close(self, interrupt: Callable[[], None]) -> Iterator[None]:
        """Call `interrupt` if another thread closes the connector during the block."""
        self._close_callbacks.add(interrupt)
        try:
            self._require_not_ended()  # another thread may have called `end`
            yield
        finally:
            self._close_callbacks.discard(interrupt)

    def _interrupt_all(self) -> None:
        for interrupt in list(self._close_callbacks):
            interrupt()

    def require_usable(self) -> None:
        """Raise ConnectionFailed if no more commands may be started."""
        self._require_not_ended()

    def _require_not_ended(self) -> None:
        if self._ended:
            raise ConnectionFailed(f"{self.host.name}: interrupted")

    def run(
        self,
        command: str,
        *,
        user: str | None = None,
        stdin: str | bytes | None = None,
        check: bool = True,
        timeout: float | None = 60,
        outside: bool = False,
    ) -> ShellResult:
        """Run a shell command as `user`, or as root by default.

        `timeout` is in seconds, and None disables it. Set `outside` if the command needs network
        access beyond the cluster, for example to download packages.

        Raises ConnectionFailed if the host is unreachable, CommandTimedOut if the command times
        out, or CommandFailed if `check` is true and the exit code is nonzero.
        """
        result = self.run_bytes(command, stdin, user, timeout, outside).decode(command)
        if check and result.exit_code != 0:
            raise CommandFailed(self.host.name, result)
        return result

    def run_bytes(
        self,
        command: str,
        stdin: str | bytes | None = None,
        user: str | None = None,
        timeout: float | None = None,
        outside: bool = False,
    ) -> RawResult:
        """Run a shell command, by default as root with no timeout. Return its output as bytes."""
        self._require_not_ended()
        content = stdin.encode() if isinstance(stdin, str) else stdin
        raw = self._execute(script(command, user), content, timeout, outside)
        if raw is None:
            raise CommandTimedOut(self.host.name, command, timeout or 0)
        return raw

    def put(
        self,
        content: bytes,
        path: str,
        *,
        user: str | None = None,
        owner: str = "root",
        group: str = "root",
        mode: int = 0o644,
        timeout: float | None = 120,
    ) -> None:
        """Atomically write a file on the host.

        Other users cannot read the file until its permissions have been set to `mode`. If the
        upload is incomplete, the old file is kept and CommandFailed is raised.

        If a non-root user can write to the directory, pass that user as `user`. The file is then
        written and owned by that user, so root cannot be tricked into following a symlink.
        """
        command = put_command(content, path, owner=None if user else owner, group=group, mode=mode)
        self.run(command, user=user, stdin=content, timeout=timeout)

    def get(self, path: str, *, user: str | None = None, timeout: float | None = 120) -> bytes:
        """Read a file from the host. Raises CommandFailed if it does not exist.

        If a non-root user can write to the file's directory, pass that user as `user`.
        """
        command = f"cat -- {shlex.quote(path)}"
        raw = self.run_bytes(command, user=user, timeout=timeout)
        if raw.exit_code != 0:
            # Keep the content out of the error, because it may be a secret.
            raise CommandFailed(self.host.name, replace(raw, stdout=b"").decode(command))
        return raw.stdout

    def __enter__(self) -> Connector:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def put_command(content: bytes, path: str, *, owner: str | None, group: str, mode: int) -> str:
    """Return the script for `Connector.put`, which expects `content` as its input.

    If `owner` is None, the file belongs to the user who runs the script.
    """
    target = shlex.quote(path)
    temporary = shlex.quote(f"{path}.{secrets.token_hex(4)}.new")
    digest = hashlib.sha256(content).hexdigest()

    set_owner = ":"  # the shell's no-op
    if owner is not None:
        chown = f"chown {shlex.quote(owner)}:{shlex.quote(group)} {temporary}"
        set_owner = f"{{ [ $(id -u) != 0 ] || {chown}; }}"  # only root can change the owner

    # Receive the content in a private file, verify it, and then durably rename it over the target.
    # Without -d, the `sync` of Rust's coreutils ignores the path and flushes the whole machine.
    return f"""
umask 077 && trap 'rm -f {temporary}' EXIT && cat >{temporary} || exit 1
if [ "$(sha256sum <{temporary})" != '{digest}  -' ]; then
    echo "The upload is incomplete or corrupt" \\
        "(received $(wc -c <{temporary}) of {len(content)} bytes). Try again." >&2
    exit 1
fi
{set_owner} && chmod {mode:o} {temporary} && sync -d {temporary} && mv -fT {temporary} {target} \\
    && sync -d {shlex.quote(posixpath.dirname(path))}
"""


def host_environment() -> dict[str, str]:
    """Return the environment for commands on a host, and for the programs that they start."""
    environment = dict(ENVIRONMENT)
    if INHERITED in os.environ:
        environment[INHERITED] = os.environ[INHERITED]
    return environment


def script(command: str, user: str | None = None) -> str:
    """Wrap `command` in a script that sets ENVIRONMENT and switches to `user`, if given."""
    exports = " ".join(f"{key}={shlex.quote(value)}" for key, value in host_environment().items())
    if user is not None:
        command = f"exec {run_as(user)}sh -c {shlex.quote(command)}"
    return f"cd /; export {exports}\n{command}"


def clean_shell(command: str) -> list[str]:
    """Return the words that run a one-line shell command in /, with only the host's environment."""
    variables = shlex.join(f"{key}={value}" for key, value in host_environment().items())
    return ["sh", "-c", f'cd /; exec env -i HOME="$HOME" {variables} sh -c "$0"', command]


def kill_group(process: subprocess.Popen[bytes]) -> None:
    """Kill a session leader and its process group, without waiting for them."""
    if process.returncode is None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)


def run_as(user: str) -> str:
    """Return the prefix that runs a command as `user`.

    The prefix is empty for root, because `runuser` fails when root is the only user.
    """
    return "" if user == "root" else f"runuser -u {shlex.quote(user)} -- "


def kill(process: subprocess.Popen[bytes]) -> None:
    """Kill a session leader and its process group, wait for the leader, and close its pipes."""
    if process.poll() is None:
        kill_group(process)
        process.wait()

    for pipe in (process.stdin, process.stdout, process.stderr):
        if pipe is not None:
            with suppress(OSError):  # buffered input cannot be flushed to a dead process
                pipe.close()


def namespace_exists(path: Path) -> bool:
    """Return True if a namespace is mounted at `path`.

    The file can outlast its namespace, for example when a container restarts and keeps its /run.
    """
    # All namespaces belong to one file system. `os.path.ismount` is not reliable here, because on
    # overlayfs a plain file can report another device than its directory.
    try:
        return path.stat().st_dev == os.stat("/proc/self/ns/net").st_dev
    except OSError:
        return False
