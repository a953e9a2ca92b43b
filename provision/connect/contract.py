"""The contract of a connector, which reaches one host: run, stream, put, get.

A host is a network namespace, plain processes on this machine, or a machine behind SSH. A kind of
connection implements two things: to execute a script with bytes in and out, and to follow its
output. It also states what its hosts can do: other code asks that, never which kind it is.
"""

from __future__ import annotations

import hashlib
import os
import posixpath
import secrets
import shlex
import signal
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Generator, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import ClassVar

from provision.inventory.model import Host
from provision.reporting.exit_codes import CommandError
from provision.system_programs import PATH

# Logins have different environments on different hosts; supervised programs must not.
ENVIRONMENT = {
    "PATH": PATH,
    "LANG": "C.UTF-8",
}
OUTPUT_CHARACTERS = 800  # the end of a failed command's output, repeated in the error
COMMAND_CHARACTERS = 200  # the beginning of a command, repeated in the error


class ConnectorError(CommandError):
    """A host could not be reached, or a command on it failed."""

    kind = "host"


class ConnectionFailed(ConnectorError):
    """The host could not be reached, or the connection was lost."""


class CommandFailed(ConnectorError):
    """A command ended with an exit code other than 0."""

    def __init__(self, host: str, result: ShellResult) -> None:
        self.host, self.result = host, result
        output = (result.stderr.strip() or result.stdout.strip())[-OUTPUT_CHARACTERS:]
        super().__init__(
            f"{host}: `{shorten(result.command)}` failed with exit code {result.exit_code}:"
            f" {output or '(no message)'}"
        )


class CommandTimedOut(ConnectorError):
    """A command did not end in time. It was killed, but may have had its effect."""

    def __init__(self, host: str, command: str, seconds: float) -> None:
        super().__init__(
            f"{host}: `{shorten(command)}` timed out after {seconds:g} s and was killed."
        )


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
        stdout, stderr = (out.decode("utf-8", "replace") for out in (self.stdout, self.stderr))
        return ShellResult(command, self.exit_code, stdout, stderr)


class Connector(ABC):
    """Reaches one host as root. Several threads may use it at once, and any may call `close`.

    Where a cluster has only one user, "root" means that user.
    """

    #: Hosts share this machine: its files, programs and memory.
    is_local: ClassVar[bool] = False
    #: Each host has a network stack of its own, whose packets can be dropped and delayed.
    has_firewall: ClassVar[bool] = True
    #: Provision makes a network namespace for each host. `network` is its file.
    has_namespace: ClassVar[bool] = False
    network: Path | None = None

    def __init__(self, host: Host) -> None:
        self.host = host
        self._ended = False

    @abstractmethod
    def _execute(
        self, script: str, stdin: bytes | None, timeout: float | None, outside: bool
    ) -> RawResult | None:
        """Run a shell script to its end; None when it was killed after `timeout` seconds."""

    @abstractmethod
    def _follow(self, script: str) -> Iterator[str | int]:
        """Yield lines of output as they come, without newlines, and at the end the exit code."""

    @abstractmethod
    def close(self) -> None:
        """End the connection and the commands that run through it. May be called twice."""

    @property
    def lacks_network(self) -> bool:
        """True while the host's namespace is missing: commands can then run only `outside`."""
        return self.network is not None and not self.network.exists()

    def enter(self) -> list[str]:
        """Return the words before a program of this machine that is to run in the host's network.

        Raises ConnectionFailed.
        """
        raise ConnectionFailed(f"{self.host.name} is a remote host. Use `ssh` to reach it.")

    def command_line(self, words: list[str]) -> list[str]:
        """Return the command of this machine that runs a program on the host, as root.

        Raises ConnectionFailed.
        """
        return [*self.enter(), "env", "-i", f"HOME={Path.home()}", f"PATH={PATH}", *words]

    def end(self) -> None:
        """Close the connection for good: later calls raise ConnectionFailed."""
        self._ended = True
        self.close()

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
        """Run a shell command as root, or as `user`; `timeout` in seconds, None for no limit.

        `outside` asks for the network beyond the cluster (package downloads).
        Raises ConnectionFailed, CommandTimedOut, and with `check` CommandFailed.
        """
        result = self._raw(command, user, stdin, timeout, outside).decode(command)
        if check and result.exit_code != 0:
            raise CommandFailed(self.host.name, result)
        return result

    def run_bytes(self, command: str, stdin: str | bytes | None = None) -> RawResult:
        """Run a shell command as root without a time limit; return its output undecoded."""
        return self._raw(command, None, stdin, None, False)

    def stream(self, command: str, *, user: str | None = None) -> Generator[str, None, None]:
        """Yield lines of standard output and standard error as they come.

        Closing the generator (or Ctrl-C) kills the command and its children.
        Raises ConnectionFailed, and CommandFailed at the end when the exit code is not 0.
        """
        self._require_not_ended()
        last = ""
        for item in self._follow(script(command, user)):
            if isinstance(item, int):
                if item != 0:
                    raise CommandFailed(self.host.name, ShellResult(command, item, "", last))
                return
            last = item
            yield item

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
        """Replace a file atomically: readers see the old or the new content, never a wider mode.

        If another user may write to the folder, pass that `user`, who then writes the file and owns
        it: root would follow a link that was put in the path meanwhile. Raises CommandFailed, and
        keeps the old file, when not all of the content has arrived.
        """
        target = shlex.quote(path)
        temporary = shlex.quote(f"{path}.{secrets.token_hex(4)}.new")
        digest = hashlib.sha256(content).hexdigest()
        chown = f"chown {shlex.quote(owner)}:{shlex.quote(group)} {temporary}"
        own = "" if user else f"{{ [ $(id -u) != 0 ] || {chown}; }} &&"
        command = f"""
umask 077 && trap 'rm -f {temporary}' EXIT && cat >{temporary} || exit 1
if [ "$(sha256sum <{temporary})" != '{digest}  -' ]; then
    echo "The upload is incomplete or corrupt" \\
        "(received $(wc -c <{temporary}) of {len(content)} bytes). Try again." >&2
    exit 1
fi
{own} chmod {mode:o} {temporary} && sync {temporary} && mv -fT {temporary} {target} \\
    && sync {shlex.quote(posixpath.dirname(path))}
"""
        self.run(command, user=user, stdin=content, timeout=timeout)

    def get(self, path: str, *, user: str | None = None, timeout: float | None = 120) -> bytes:
        """Read a file, as `user` if another than root may write to its folder.

        Raises CommandFailed when there is none.
        """
        command = f"cat -- {shlex.quote(path)}"
        raw = self._raw(command, user, None, timeout, False)
        if raw.exit_code != 0:
            # The error must not repeat the content, which may be a secret.
            raise CommandFailed(self.host.name, replace(raw, stdout=b"").decode(command))
        return raw.stdout

    def _raw(
        self,
        command: str,
        user: str | None,
        stdin: str | bytes | None,
        timeout: float | None,
        outside: bool,
    ) -> RawResult:
        self._require_not_ended()
        content = stdin.encode() if isinstance(stdin, str) else stdin
        raw = self._execute(script(command, user), content, timeout, outside)
        if raw is None:
            raise CommandTimedOut(self.host.name, command, timeout or 0)
        return raw

    def __enter__(self) -> Connector:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def script(command: str, user: str | None) -> str:
    """Return a shell script that runs `command` in ENVIRONMENT, as `user` unless that is None."""
    exports = " ".join(f"{key}={value}" for key, value in ENVIRONMENT.items())
    if user is not None:
        command = f"exec {run_as(user)}sh -c {shlex.quote(command)}"
    return f"cd /; export {exports}\n{command}"


def run_as(user: str) -> str:
    """Return the words before a command that root runs as `user`. Where root is the only user,
    `runuser` fails."""
    return "" if user == "root" else f"runuser -u {shlex.quote(user)} -- "


def shorten(command: str) -> str:
    """Return a command in one line, short enough for a message."""
    line = " ".join(command.split())
    return line if len(line) <= COMMAND_CHARACTERS else f"{line[:COMMAND_CHARACTERS]}..."


def kill(process: subprocess.Popen[bytes]) -> None:
    """Kill a session leader and its process group, wait for the leader, and close its pipes."""
    if process.poll() is None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
    for pipe in (process.stdin, process.stdout, process.stderr):
        if pipe is not None:
            with suppress(OSError):  # unsent input of a dead process
                pipe.close()
