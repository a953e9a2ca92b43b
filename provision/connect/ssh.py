"""The connector for SSH hosts. It uses the OpenSSH client, so ssh_config applies.

All commands share one multiplexed connection. They run as root, through `sudo -n` if the login user
is not root. If the connection is lost, running commands fail and the next command reconnects,
unless a lock was lost with it (see leases.py).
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

from faultline_common.wording import sentence
from provision import system_programs
from provision.connect import leases, ssh_config
from provision.connect.contract import (
    OUTPUT_CHARACTERS,
    ConnectionFailed,
    Connector,
    RawResult,
    kill,
)
from provision.inventory.schema import Host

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
    "ControlPersist": "no",  # or the connection and its commands would outlive this process
    "IgnoreUnknown": "*",  # Older clients lack the next four options. `target` still catches typos.
    "ForkAfterAuthentication": "no",
    "SessionType": "default",
    "StdinNull": "no",
    "ChannelTimeout": "none",
    "LogLevel": "DEBUG1",  # shows the fingerprint of an unknown key
}
#: How many log lines to keep, and the prefixes of lines to omit from error messages.
LOG_LINES = 200
NOISE = ("debug", "OpenSSH_", "@")
#: A directory that can hold a connection's files. ssh expands ControlPath, and passes the path of
#: its configuration to a shell, unquoted, when it uses a jump host. A socket's path is limited to
#: 103 bytes on macOS, of which our names take 30, and ssh's temporary suffix takes 17.
USABLE_FOLDER = re.compile(r"[A-Za-z0-9_./+-]{1,56}")
FALLBACK_FOLDERS = ("/tmp", "/var/tmp")  # noqa: S108 - we create a private directory in them

# FIRST runs on the master connection. It prints the OS name if the host is unsupported (GUARD needs
# bash, and our wheels need glibc), runs the connector's greeting, and then echoes its input.
UNFIT = "faultline-unfit"
FIRST = (
    "if command -v bash >/dev/null; then case $(ldd --version 2>&1) in *musl*) false;; esac;"
    f" else false; fi || echo {UNFIT} $(grep ^PRETTY_NAME= /etc/os-release);"
    " echo; {greeting} </dev/null 2>/dev/null; exec cat"
)

# GUARD wraps every command in a new session on the host. To work in any login shell, including
# tcsh, it is a single line with no single quotes or exclamation marks.
#
# Its input starts with a header line containing a marker, the script's length, the length of the
# script's input and a timeout. The script and its input follow, each terminated by a newline.
#
# It first prints the marker to stdout and stderr, to separate the script's output from anything
# that the login shell or sudo printed. When the script exits, it prints the marker and the exit
# code to stderr. If that line is missing, the connection was lost.
#
# sshd does not kill commands when their client disappears, so GUARD kills the session if stdin
# closes before the script finishes. A script therefore never mistakes truncated input for a normal
# EOF. GUARD cannot detect a disconnect while the script has unread input, but the command's timeout
# limits that delay.
#
# ssh usually forwards the controller's LC_* variables. GUARD removes them, because they override
# our LANG and may name a locale that the host does not have.
GUARD = (
    "unset $(compgen -e LC_); "
    "exec 3<&0 </dev/null; read -r mark length input limit <&3 || exit 137;"
    " script=$(head -c $length <&3); read -r end <&3 || exit 137; echo $mark; echo $mark >&2;"
    " exec 4< <(exec <&3 2>/dev/null; timeout $limit head -c $input;"
    " [ $? -ne 124 ] && read -r end || kill -KILL 0; exec >&-;"
    " cat >/dev/null; kill -0 $$ && kill -KILL 0);"
    ' sh -c "$script" <&4 3<&- 4<&-; code=$?; echo $mark $code >&2; exit $code'
)
GUARDED = ["setsid", "-w", "bash", "-c", GUARD]


class SshConnector(Connector):
    def __init__(self, host: Host, known_hosts: Path | None) -> None:
        super().__init__(host)
        self._known_hosts = known_hosts
        self._connection: _Connection | None = None
        self._opening = Lock()

    def _target(self) -> ssh_config.Target:
        try:
            return ssh_config.target(self.host)
        except FileNotFoundError:
            fix = system_programs.remedy_here(["ssh"])
            raise ConnectionFailed(f"ssh is not installed. {fix}") from None
        except ValueError as error:
            raise ConnectionFailed(f"{self.host.name}: {error}") from None

    def _where(self) -> str:
        target = self._target()
        return f"{self.host.name} ({target.user}@{target.address} port {target.port})"

    def command_line(self, words: list[str]) -> list[str]:
        connection = self._connected()
        return [*connection.through, self._as_root(words)]

    def open(self) -> None:
        self._connected()

    def _as_root(self, words: list[str]) -> str:
        command = shlex.join(words)
        return command if self._target().user == "root" else f"sudo -n -- {command}"

    def _connected(self) -> _Connection:
        leases.require_held(self.host)
        with self._opening:
            connection = self._connection
            if connection is not None and connection.is_lost():
                if leases.holds_lock(self):
                    raise leases.lost_lock(self.host)
                self.close()
                connection = None
            if connection is None:
                try:
                    connection = self._connect()
                except BaseException:
                    self.close()
                    raise
        self._require_not_ended()
        return connection

    def _connect(self) -> _Connection:
        self._target()
        greeting = self._as_root(["sh", "-c", self.greeting.command]) if self.greeting else ":"
        self._connection = connection = _Connection(self.host, self._known_hosts, greeting)
        if not connection.opened():
            self._require_not_ended()  # another thread may have called `end`
            raise ConnectionFailed(f"{self._where()}: {self._explain(connection.log())}")
        if connection.unfit_system:
            raise ConnectionFailed(
                f"{self._where()}: {connection.unfit_system} is missing bash or glibc. Install"
                " bash. If the system uses musl, as Alpine does, switch to a distribution such as"
                " Debian."
            )
        if self.greeting:
            self.greeting.receive("".join(connection.first_lines))
        return connection

    def _explain(self, log: str) -> str:
        """Turn the log of a failed connection into an error message with advice."""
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
        files = ssh_config.key_files(self.host, self._known_hosts)
        login = ssh_config.login_command(
            self.host, self._known_hosts, "-oStrictHostKeyChecking=ask"
        )
        accept = f"{login} true"
        if "is marked as revoked" in message:
            revoking = [str(path) for path in files.all if ssh_config.revoked_keys([path])]
            source = " or ".join(revoking) or "the output of KnownHostsCommand"
            return (
                f"The host key {fingerprint} is marked as revoked in {source}. Give the host a new"
                " key, and verify its fingerprint before you accept it."
            )
        if " host key is known for " in message:
            return _explain_unknown_key(fingerprint, files, accept)
        other = re.search(r"Offending .* in (.*)", message)
        remove = re.search(r"ssh-keygen .* -R .*", message)
        if other and remove:
            return (
                f"The host key has CHANGED. The new key, {fingerprint}, does not match"
                f" {other[1].strip()}. Either the host was reinstalled, or another machine is"
                " impersonating it. If you know why the key changed, replace it with"
                f" `{remove[0].strip()}; {accept}`."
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
        stderr, code = self._result(mark, errors)
        return RawResult(code, stdout, stderr)

    def _follow(self, script: str, stdin: bytes) -> Iterator[str | int]:
        mark = secrets.token_hex(16)
        frame = _frame(mark, f"exec 2>&1\n{script}", stdin, None)
        with _run_with_input(self.command_line(GUARDED), frame) as process:
            assert process.stdout  # noqa: S101 - narrows the type
            assert process.stderr  # noqa: S101
            lines = (line.decode("utf-8", "replace").rstrip("\n") for line in process.stdout)
            before = []
            for line in lines:
                if line.endswith(mark):
                    yield from lines
                    yield self._result(mark, process.stderr.read())[1]
                    return
                before.append(line)
            errors = process.stderr.read() or "\n".join(before).encode()
            raise self._login_error(errors, process.wait())

    def _result(self, mark: str, errors: bytes) -> tuple[bytes, int]:
        """Extract a command's standard error and exit code from `errors`.

        Raises ConnectionFailed if the connection was lost before the exit code arrived.
        """
        stderr, separator, code = (_after(mark, errors) or b"").rpartition(f"{mark} ".encode())
        if not separator:
            raise ConnectionFailed(
                f"{self._where()}: The connection was lost while a command was running. The command"
                " may or may not have taken effect. Try again."
            )
        return stderr, int(code.split(maxsplit=1)[0])

    def _login_error(self, output: bytes, code: int) -> ConnectionFailed:
        """Build the error for a session that exited before running its command."""
        self._require_not_ended()
        text = output.decode("utf-8", "replace").strip()[-OUTPUT_CHARACTERS:]
        where, user = self._where(), self._target().user
        if (connection := self._connection) and connection.is_lost():
            return ConnectionFailed(f"{where}: The connection was lost. Try again.")
        login = ssh_config.login_command(self.host, self._known_hosts)
        advice = f"Run `{login} true` to check that {user}'s login shell can run commands."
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


def _explain_unknown_key(fingerprint: str, files: ssh_config.KeyFiles, accept: str) -> str:
    verify = (
        "Verify the fingerprint by running `ssh-keygen -lf /etc/ssh/ssh_host_*_key.pub` on the"
        " host's console"
    )
    if not files.user or files.user[0] == Path(os.devnull):
        return (
            f"The host key {fingerprint} is unknown, and UserKnownHostsFile in ssh_config discards"
            f" new keys. {verify}, then save the key with `ssh-keyscan ADDRESS >> FILE` and set"
            ' known_hosts = "FILE" under [cluster].'
        )
    paths = " or ".join(map(str, files.user))
    return (
        f"The host key {fingerprint} is not in {paths}. {verify}, then accept it with `{accept}`."
    )


class _Connection:
    """A background SSH master connection, shared by all commands on one host.

    The connection stays open until it is closed or this process exits or crashes. Ctrl-C does not
    interrupt it.
    """

    def __init__(self, host: Host, known_hosts: Path | None, greeting: str) -> None:
        self._folder = _private_folder()
        folder = Path(self._folder.name)
        (folder / "config").write_bytes(os.fsencode(ssh_config.config()))
        socket = f"-oControlPath={folder}/socket"
        settings = OPTIONS | _host_key_options(host, known_hosts, folder) | {"ControlMaster": "yes"}
        words = ssh_config.options(host)
        words += [*(f"-o{key}={value}" for key, value in settings.items()), socket]
        first = f"sh -c {shlex.quote(FIRST.format(greeting=greeting))}"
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
        #: The command prefix for using this connection. It fails rather than reconnecting.
        self.through = ["ssh", "-F", "/dev/null", socket, "-oProxyCommand=false", "host"]
        #: The host's OS name, if `opened` found that it is unsupported.
        self.unfit_system = ""
        #: What the host printed while `opened` was waiting.
        self.first_lines: list[str] = []

    def opened(self) -> bool:
        """Wait until the connection is ready. Return False if it closes first."""
        assert self._process.stdin  # noqa: S101 - narrows the type
        assert self._process.stdout  # noqa: S101
        mark = secrets.token_hex(16).encode()
        with suppress(OSError):
            self._process.stdin.write(mark + b"\n")
            self._process.stdin.flush()
        for line in self._process.stdout:
            if line.rstrip().endswith(mark):
                return True
            text = line.decode("utf-8", "replace")
            self.first_lines.append(text)
            _, unfit, name = text.partition(UNFIT)
            if unfit:
                self.unfit_system = name.partition("=")[2].strip('"\r\n') or "The host"
        return False

    def is_lost(self) -> bool:
        return self._process.poll() is not None

    def _read(self) -> None:
        assert self._process.stderr  # noqa: S101 - narrows the type
        with suppress(ValueError):  # `close` may close the pipe mid-read
            self._lines.extend(self._process.stderr)

    def log(self) -> str:
        """Wait for `ssh` to exit, and return the last lines of its log."""
        self._reader.join()
        return b"".join(self._lines).decode("utf-8", "replace")

    def close(self) -> None:
        kill(self._process)
        self._folder.cleanup()


def _private_folder() -> tempfile.TemporaryDirectory[str]:
    """Create a directory for a connection's files, in TMPDIR if ssh can use that path."""
    for parent in (tempfile.gettempdir(), *FALLBACK_FOLDERS):
        if USABLE_FOLDER.fullmatch(parent):
            with suppress(OSError):
                return tempfile.TemporaryDirectory(prefix="faultline-ssh-", dir=parent)
    raise ConnectionFailed(
        f"Cannot create a socket for ssh in {tempfile.gettempdir()} or /tmp. Set TMPDIR to a"
        " writable directory with a short path that has no spaces or special characters."
    )


def _host_key_options(host: Host, known_hosts: Path | None, folder: Path) -> dict[str, str]:
    """Return the options that override ssh_config's known_hosts files. Usually, there are none.

    ssh rejects a revoked key only for the host names and ports that are listed with it, so this
    adds a file in `folder` that revokes the same keys for every host.
    """
    options = {}
    if known_hosts:
        options["UserKnownHostsFile"] = ssh_config.file_option(known_hosts)
    files = ssh_config.key_files(host, known_hosts)
    if keys := ssh_config.revoked_keys(files.all):
        revoked = folder / "revoked"
        revoked.write_text("".join(f"@revoked * {key}\n" for key in keys), "utf-8")
        paths = [ssh_config.quoted(str(path)) for path in (*files.system, revoked)]
        options["GlobalKnownHostsFile"] = " ".join(paths)
    return options


@contextmanager
def _run_with_input(command: list[str], content: bytes) -> Iterator[subprocess.Popen[bytes]]:
    """Start a command, write `content` to its stdin, and keep stdin open during the block.

    On exit, the local process is killed. The remote side then sees EOF and stops too.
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
    # Writing fails if the command exits early. Its exit code reports the cause.
    with suppress(OSError), open(pipe, "wb", closefd=False) as file:
        file.write(content)


def _frame(mark: str, script: str, content: bytes, timeout: float | None) -> bytes:
    """Encode a script and its input for `GUARD`, the wrapper that runs it on the host."""
    encoded = script.encode(errors="surrogateescape")
    header = f"{mark} {len(encoded)} {len(content)} {timeout or 0}\n"
    return header.encode() + encoded + b"\n" + content + b"\n"


def _after(mark: str, output: bytes) -> bytes | None:
    """Return the output that follows the marker line, or None if there is no marker."""
    _, separator, rest = output.partition(f"{mark}\n".encode())
    return rest if separator else None
