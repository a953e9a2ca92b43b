"""Reach a host by SSH, through OpenSSH's own program, so that ssh_config applies.

One connection stays open, through which all commands go. Commands run as root: after a login as
another user, by `sudo -n`.
"""

from __future__ import annotations

import os
import re
import secrets
import shlex
import subprocess
import tempfile
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Lock, Thread

from provision import system_programs
from provision.connect.contract import (
    OUTPUT_CHARACTERS,
    ConnectionFailed,
    Connector,
    RawResult,
    kill,
)
from provision.connect.ssh_config import Target, config, options, revoked_keys, target
from provision.inventory.model import Host
from provision.reporting.formats import sentence

CONNECT_SECONDS = 10
OPTIONS = {
    "BatchMode": "yes",
    "StrictHostKeyChecking": "yes",
    "UpdateHostKeys": "no",
    "ConnectTimeout": CONNECT_SECONDS,
    "ServerAliveInterval": 15,
    "ClearAllForwardings": "yes",
    "ForwardAgent": "no",
    "ForwardX11": "no",
    "RequestTTY": "no",
    "RemoteCommand": "none",
    "PermitLocalCommand": "no",
    "ControlPersist": "no",  # else the connection, and its commands, would outlive this process
    "IgnoreUnknown": "*",  # older versions lack the next four; `target` finds mistakes
    "ForkAfterAuthentication": "no",
    "SessionType": "default",
    "StdinNull": "no",
    "ChannelTimeout": "none",
    "LogLevel": "DEBUG1",  # shows the fingerprint of an unknown key
}
#: The number of log lines that are kept, and the beginnings of lines that messages leave out.
LOG_LINES = 200
NOISE = ("debug", "OpenSSH_", "@")

# FIRST is the command of the open connection. It prints the system's name if that cannot be a host,
# as GUARD needs bash, and the hosts' wheels need glibc. Then it returns its input.
UNFIT = "faultline-unfit"
FIRST = (
    "if command -v bash >/dev/null; then case $(ldd --version 2>&1) in *musl*) false;; esac;"
    f" else false; fi || echo {UNFIT} $(grep ^PRETTY_NAME= /etc/os-release); exec cat"
)

# GUARD is the command that ssh runs on the host. Any login shell must accept it, so it is one line,
# without a single quote or an exclamation mark (tcsh). It leads a session of its own.
#
# Input: a line with a mark, the lengths of a script and of that script's input, and a time limit;
# then the script and its input, with a newline after each.
#
# Output: the mark, on standard output and standard error, before the script's own output: a login
# shell or sudo may have printed something earlier. At the end standard error has the mark again,
# with the exit code; without these the connection was lost.
#
# sshd does not kill the commands of a client that has vanished. So GUARD kills the session when its
# standard input ends before the script does, and a script whose own input was cut short never sees
# the end of it. While a script leaves its input unread, GUARD cannot notice that end: this lasts no
# longer than the command's time limit.
GUARD = (
    "exec 3<&0 </dev/null; read -r mark length input limit <&3 || exit 137;"
    " script=$(head -c $length <&3); read -r end <&3 || exit 137; echo $mark; echo $mark >&2;"
    " exec 4< <(exec <&3 2>/dev/null; timeout $limit head -c $input;"
    " [ $? -ne 124 ] && read -r end || kill -KILL 0; exec >&-;"
    " cat >/dev/null; kill -0 $$ && kill -KILL 0);"
    ' sh -c "$script" <&4 3<&- 4<&-; code=$?; echo $mark $code >&2; exit $code'
)
GUARDED = ["setsid", "-w", "bash", "-c", GUARD]


class SshConnector(Connector):
    def __init__(self, host: Host, known_hosts: Path) -> None:
        super().__init__(host)
        self._known_hosts = known_hosts
        self._connection: _Connection | None = None
        self._opening = Lock()

    def _target(self) -> Target:
        try:
            return target(self.host)
        except FileNotFoundError:
            fix = system_programs.remedy_here(["ssh"])
            raise ConnectionFailed(f"ssh is not installed. {fix}") from None
        except ValueError as error:
            raise ConnectionFailed(f"{self.host.name}: {error}") from None

    def _where(self) -> str:
        target = self._target()
        return f"{self.host.name} ({target.user}@{target.address} port {target.port})"

    def command_line(self, words: list[str]) -> list[str]:
        with self._opening:
            connection = self._connection
            if connection is None:
                self._target()
                self._connection = connection = _Connection(self.host, self._known_hosts)
                if not connection.opened():
                    self._require_not_ended()  # `end` may have been called meanwhile
                    reason = self._explain(connection.log())
                    self.close()
                    raise ConnectionFailed(f"{self._where()}: {reason}")
                if connection.unfit_system:
                    self.close()
                    raise ConnectionFailed(
                        f"{self._where()}: {connection.unfit_system} is missing bash or glibc."
                        " Install bash, or if the system uses musl (like Alpine), switch to a"
                        " distribution such as Debian."
                    )
        self._require_not_ended()
        command = shlex.join(words)
        if self._target().user != "root":
            command = f"sudo -n -- {command}"
        return [*connection.through, command]

    def _explain(self, log: str) -> str:
        """Return the reason why there is no connection, and what to do."""
        lines = (line.strip() for line in log.splitlines() if not line.startswith(NOISE))
        message = "\n".join(lines).strip()[-2 * OUTPUT_CHARACTERS :]
        if "Host key verification failed" in message:
            host_key = re.search(r"Server host key: \S+ (\S+)", log)
            return self._host_key(message, host_key[1] if host_key else "")
        if "Permission denied (" in message:
            keys = re.findall(r"Offering public key: (\S+)", log)
            return (
                f"Login failed (keys offered: {', '.join(keys) or 'none'}). {sentence(message)}"
                " Check `user` and `identity_file` in the inventory, and"
                f" {self._target().user}'s authorized_keys on the host. If the key has a"
                " passphrase, load it with `ssh-add`."
            )
        return (
            f"{sentence(message or 'No response')} Check that the host is up, that sshd is"
            " listening on that address and port, and that any proxy or jump host is working."
        )

    def _host_key(self, message: str, fingerprint: str) -> str:
        path, words = self._known_hosts, [*options(self.host), f"-l{self._target().user}"]
        accept = shlex.join(
            ["ssh", *words, f"-oUserKnownHostsFile={path}", self.host.ssh_address, "true"]
        )
        if " host key is known for " in message:
            return (
                f"The host key {fingerprint} is not in {path}. Verify the fingerprint by running"
                " `ssh-keygen -lf /etc/ssh/ssh_host_*_key.pub` on the host's console, then"
                f" accept it: {accept}"
            )
        other = re.search(r"Offending .* in (.*)", message)
        remove = re.search(r"ssh-keygen .* -R .*", message)
        if other and remove:
            return (
                f"The host key has CHANGED. The new key, {fingerprint}, does not match"
                f" {other[1].strip()}. Either the host was reinstalled, or another machine is"
                " impersonating it. If you know why the key changed, replace it:"
                f" {remove[0].strip()}; {accept}"
            )
        return f"The host key {fingerprint} was rejected: {message}"

    def _execute(
        self,
        script: str,
        stdin: bytes | None,
        timeout: float | None,
        outside: bool,  # noqa: ARG002 - an SSH host has only one network
    ) -> RawResult | None:
        mark = secrets.token_hex(16)
        frame = _frame(mark, script, stdin or b"", timeout)
        with _run_with_input(self.command_line(GUARDED), frame) as process:
            try:
                output, errors = process.communicate(timeout=timeout)
            except subprocess.TimeoutExpired:
                return None
        stdout = _after(mark, output)
        if stdout is None:
            raise self._login_error(errors or output, process.returncode)
        stderr, code = self._result(mark, _after(mark, errors) or b"")
        return RawResult(code, stdout, stderr)

    def _follow(self, script: str) -> Iterator[str | int]:
        mark = secrets.token_hex(16)
        frame = _frame(mark, f"exec 2>&1\n{script}", b"", None)
        with _run_with_input(self.command_line(GUARDED), frame) as process:
            assert process.stdout  # noqa: S101 - narrows the type
            assert process.stderr  # noqa: S101
            before: list[str] | None = []
            for line in process.stdout:
                text = line.decode("utf-8", "replace").rstrip("\n")
                if before is None:
                    yield text
                elif text.endswith(mark):
                    before = None
                else:
                    before.append(text)
            errors = process.stderr.read()
            if before is not None:
                raise self._login_error(errors or "\n".join(before).encode(), process.wait())
            yield self._result(mark, _after(mark, errors) or b"")[1]

    def _result(self, mark: str, errors: bytes) -> tuple[bytes, int]:
        """Return a command's standard error and exit code.

        Raises ConnectionFailed if the code is missing.
        """
        stderr, separator, code = errors.rpartition(f"{mark} ".encode())
        if not separator:
            raise ConnectionFailed(
                f"{self._where()}: The connection was lost while a command was running, so it may"
                " or may not have taken effect. Try again."
            )
        return stderr, int(code.split(maxsplit=1)[0])

    def _login_error(self, output: bytes, code: int) -> ConnectionFailed:
        """Return the error of a login that ran no command; `output` is what was printed instead."""
        self._require_not_ended()
        text = output.decode("utf-8", "replace").strip()[-OUTPUT_CHARACTERS:]
        where, user = self._where(), self._target().user
        advice = f"Check that {user}'s login shell can run commands with `ssh {user}@HOST true`."
        if user != "root":
            advice = (
                f"Allow {user} to use sudo without a password (NOPASSWD: ALL), or set"
                f' user = "root". {advice}'
            )
        detail = f": {sentence(text)}" if text else "."
        return ConnectionFailed(
            f"{where}: The session exited with code {code} before the command ran{detail} {advice}"
        )

    def close(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()


class _Connection:
    """An `ssh` process in the background; other `ssh` processes send their commands through it.

    It runs FIRST on the host, which ends when this process ends, for whatever reason. Ctrl-C does
    not reach it.
    """

    def __init__(self, host: Host, known_hosts: Path) -> None:
        self._folder = tempfile.TemporaryDirectory(prefix="faultline-ssh-")
        folder = Path(self._folder.name)
        (folder / "config").write_bytes(os.fsencode(config()))
        (folder / "revoked").write_text(revoked_keys(known_hosts), "utf-8")
        files = f'"{known_hosts}" "{folder}/revoked"'
        socket = f"-oControlPath={folder}/socket"
        settings = OPTIONS | {"UserKnownHostsFile": files, "ControlMaster": "yes"}
        words = [*options(host), *(f"-o{key}={value}" for key, value in settings.items()), socket]
        first = f"sh -c {shlex.quote(FIRST)}"
        self._process = subprocess.Popen(
            ["ssh", "-F", folder / "config", *words, "--", host.ssh_address, first],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            start_new_session=True,
        )
        self._lines: deque[bytes] = deque(maxlen=LOG_LINES)
        self._reader = Thread(target=self._read, daemon=True)
        self._reader.start()
        #: The beginning of such a command. It fails if the connection is gone: it opens no new one.
        self.through = ["ssh", "-F", "/dev/null", socket, "-oProxyCommand=false", "host"]
        #: The name of the host's system, if `opened` has found that it cannot be a host.
        self.unfit_system = ""

    def opened(self) -> bool:
        """Wait until the connection takes commands; return False if it has ended instead."""
        assert self._process.stdin  # noqa: S101 - narrows the type
        assert self._process.stdout  # noqa: S101
        mark = secrets.token_hex(16).encode()
        with suppress(OSError):
            self._process.stdin.write(mark + b"\n")
            self._process.stdin.flush()
        for line in self._process.stdout:
            if line.rstrip().endswith(mark):
                return True
            _, unfit, name = line.decode("utf-8", "replace").partition(UNFIT)
            if unfit:
                self.unfit_system = name.partition("=")[2].strip('"\r\n') or "The host"
        return False

    def _read(self) -> None:
        assert self._process.stderr  # noqa: S101 - narrows the type
        with suppress(ValueError):  # `close` may close it while it is read
            self._lines.extend(self._process.stderr)

    def log(self) -> str:
        """Wait for the end of `ssh`, and return the last lines of its log."""
        self._reader.join()
        return b"".join(self._lines).decode("utf-8", "replace")

    def close(self) -> None:
        kill(self._process)
        self._folder.cleanup()


@contextmanager
def _run_with_input(command: list[str], content: bytes) -> Iterator[subprocess.Popen[bytes]]:
    """Run a command with this standard input, which stays open until the block ends.

    Then the command is killed here, and the end of its input ends it on the host.
    """
    read, write = os.pipe()
    try:
        process = subprocess.Popen(
            command,
            stdin=read,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            start_new_session=True,
        )
    finally:
        os.close(read)
    sender = Thread(target=_send, args=(write, content), daemon=True)
    sender.start()
    try:
        yield process
    finally:
        kill(process)
        sender.join()
        os.close(write)


def _send(pipe: int, content: bytes) -> None:
    rest = memoryview(content)
    # An error means that the command ended before it read all input; its exit code says why.
    with suppress(OSError):
        while rest:
            rest = rest[os.write(pipe, rest) :]


def _frame(mark: str, script: str, content: bytes, timeout: float | None) -> bytes:
    """Return the standard input of GUARD."""
    encoded = script.encode(errors="surrogateescape")
    header = f"{mark} {len(encoded)} {len(content)} {timeout or 0}\n"
    return header.encode() + encoded + b"\n" + content + b"\n"


def _after(mark: str, output: bytes) -> bytes | None:
    """Return the output after the mark's line; None without that line."""
    _, separator, rest = output.partition(f"{mark}\n".encode())
    return rest if separator else None
