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
import socket
import subprocess
import tempfile
from collections import deque
from collections.abc import Hashable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from threading import Lock, Thread
from typing import BinaryIO

from faultline_common.wording import sentence
from provision import system_programs
from provision.connect import leases, ssh_config
from provision.connect.contract import (
    OUTPUT_CHARACTERS,
    ConnectionFailed,
    Connector,
    RawResult,
    Session,
    clean_shell,
    kill,
    kill_group,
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
#: How much of the end of the log to quote in an error.
MESSAGE_CHARACTERS = 2 * OUTPUT_CHARACTERS
#: A directory that can hold a connection's files. ssh expands ControlPath, and passes the path of
#: its configuration to a shell, unquoted, when it uses a jump host. A socket's path is limited to
#: 103 bytes on macOS, of which our names take 30, and ssh's temporary suffix takes 17.
USABLE_FOLDER = re.compile(r"[A-Za-z0-9_./+-]{1,56}")
FALLBACK_FOLDERS = ("/tmp", "/var/tmp")  # noqa: S108 - we create a private directory in them

# MASTER_SCRIPT runs on the master connection. It prints the OS name if the host is unsupported
# (GUARD needs bash, and our wheels need glibc), runs the greeting, and then echoes its input.
UNFIT = "faultline-unfit"
MASTER_SCRIPT = (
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
        return [*connection.prefix, self._as_root(words)]

    def open(self) -> None:
        self._connected()

    def start(
        self,
        command: str,
        connection: socket.socket,
        errors: BinaryIO,
        *,
        outside: bool,  # noqa: ARG002 - an SSH host has only one network
    ) -> Session:
        master = self._connected()
        process = subprocess.Popen(
            [*master.prefix, self._as_root(clean_shell(command))],
            stdin=connection.fileno(),
            stdout=connection.fileno(),
            stderr=errors,
            start_new_session=True,
        )
        master.retain()
        return Session(process, master.release)

    def identity(self, *, outside: bool) -> Hashable:  # noqa: ARG002
        return self.host.ssh_address, *ssh_config.options(self.host), self._known_hosts

    def require_usable(self) -> None:
        super().require_usable()
        leases.require_held(self.host)

    def _as_root(self, words: list[str]) -> str:
        command = shlex.join(words)
        return command if self._target().user == "root" else f"sudo -n -- {command}"

    def _connected(self) -> _Connection:
        """Return a working connection, opening one if necessary. Raises ConnectionFailed."""
        leases.require_held(self.host)
        with self._opening:
            self._discard_lost_connection()
            connection = self._connection
            if connection is None:
                try:
                    connection = self._connect()
                except BaseException:
                    self._release_connection()
                    raise

        self._require_not_ended()  # another thread may have called `end`
        return connection

    def _discard_lost_connection(self) -> None:
        """Close the connection if it has been lost. Raises ConnectionFailed if it held a lock."""
        connection = self._connection
        if connection is None or not connection.is_lost():
            return
        if leases.holds_lock(self):
            raise leases.lost_lock(self.host)
        self._release_connection()

    def _connect(self) -> _Connection:
        """Open a new connection, check that the host is supported, and run the greeting."""
        self._target()  # fails early if ssh is missing or rejects the settings
        connection = _Connection(self.host, self._known_hosts, self._greeting_command())
        self._connection = connection  # set now, so that `close` can interrupt the wait below

        if not connection.wait_until_open():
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

    def _greeting_command(self) -> str:
        if self.greeting is None:
            return ":"  # the shell's no-op
        return self._as_root(["sh", "-c", self.greeting.command])

    def _explain(self, log: str) -> str:
        """Turn the log of a failed connection into an error message with advice."""
        lines = (line.strip() for line in log.splitlines() if not line.startswith(NOISE))
        message = "\n".join(lines).strip()[-MESSAGE_CHARACTERS:]

        if "Host key verification failed" in message:
            host_key = re.search(r"Server host key: \S+ (\S+)", log)
            fingerprint = host_key[1] if host_key else ""
            return self._explain_host_key(message, fingerprint)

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

    def _explain_host_key(self, message: str, fingerprint: str) -> str:
        """Explain why ssh rejected the host's key, given ssh's own `message`."""
        files = ssh_config.key_files(self.host, self._known_hosts)
        login = ssh_config.login_command(
            self.host, self._known_hosts, "-oStrictHostKeyChecking=ask"
        )
        accept_command = f"{login} true"

        if "is marked as revoked" in message:
            return _explain_revoked_key(fingerprint, files)
        if " host key is known for " in message:  # as in "No RSA host key is known for h1"
            return _explain_unknown_key(fingerprint, files, accept_command)
        return _explain_changed_key(fingerprint, message, accept_command)

    def _execute(
        self,
        script: str,
        stdin: bytes | None,
        timeout: float | None,
        outside: bool,  # noqa: ARG002 - an SSH host has only one network
    ) -> RawResult | None:
        """Run a script on the host. Return None if it timed out and was killed."""
        mark = secrets.token_hex(16)  # separates the script's output from the login shell's
        frame = _frame(mark, script, stdin or b"", timeout)
        with self._guarded(frame) as process:
            try:
                output, errors = process.communicate(timeout=timeout)
            except subprocess.TimeoutExpired:
                return None

        stdout = _after(mark, output)
        if stdout is None:  # the marker is missing, so the script never started
            raise self._login_error(errors or output, process.returncode)
        stderr, code = self._stderr_and_exit_code(mark, errors)
        return RawResult(code, stdout, stderr)

    @contextmanager
    def _guarded(self, frame: bytes) -> Iterator[subprocess.Popen[bytes]]:
        """Run a script during the block, or until the connector is closed."""
        with (
            _run_with_input(self.command_line(GUARDED), frame) as process,
            self.on_close(partial(kill_group, process)),
        ):
            yield process

    def _stderr_and_exit_code(self, mark: str, errors: bytes) -> tuple[bytes, int]:
        """Extract a command's standard error and exit code from `errors`.

        Raises ConnectionFailed if the connection was lost before the exit code arrived.
        """
        # The host writes "MARK\n", then the command's standard error, and then "MARK CODE\n".
        after_first_mark = _after(mark, errors) or b""
        stderr, last_mark, trailer = after_first_mark.rpartition(f"{mark} ".encode())
        if not last_mark:
            raise ConnectionFailed(
                f"{self._where()}: The connection was lost while a command was running. The command"
                " may or may not have taken effect. Try again."
            )

        exit_code = int(trailer.split()[0])
        return stderr, exit_code

    def _login_error(self, output: bytes, code: int) -> ConnectionFailed:
        """Build the error for a session that exited before running its command."""
        self._require_not_ended()  # if we killed the session ourselves, report that instead
        where = self._where()
        connection = self._connection
        if connection is not None and connection.is_lost():
            return ConnectionFailed(f"{where}: The connection was lost. Try again.")

        user = self._target().user
        login = ssh_config.login_command(self.host, self._known_hosts)
        advice = f"Run `{login} true` to check that {user}'s login shell can run commands."
        if user != "root":
            advice = (
                f"Allow {user} to use sudo without a password (NOPASSWD: ALL), or set"
                f' user = "root". {advice}'
            )

        text = output.decode("utf-8", "replace").strip()[-OUTPUT_CHARACTERS:]
        detail = f": {sentence(text)}" if text else "."
        return ConnectionFailed(
            f"{where}: The session exited with code {code} before the command ran{detail} {advice}"
        )

    def close(self) -> None:
        self._interrupt_all()
        self._release_connection()

    def _release_connection(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.release()


def _explain_revoked_key(fingerprint: str, files: ssh_config.KeyFiles) -> str:
    revoking_files = [str(path) for path in files.all if ssh_config.revoked_keys([path])]
    source = " or ".join(revoking_files) or "the output of KnownHostsCommand"
    return (
        f"The host key {fingerprint} is marked as revoked in {source}. Give the host a new key,"
        " and verify its fingerprint before you accept it."
    )


def _explain_changed_key(fingerprint: str, message: str, accept: str) -> str:
    """Say how to replace a host's old key, or quote ssh's `message` if it does not name one."""
    old_key = re.search(r"Offending .* in (?P<location>.*)", message)
    remove_command = re.search(r"ssh-keygen .* -R .*", message)
    if not old_key or not remove_command:
        return f"The host key {fingerprint} was rejected: {message}"

    return (
        f"The host key has CHANGED. The new key, {fingerprint}, does not match"
        f" {old_key['location'].strip()}. Either the host was reinstalled, or another machine is"
        " impersonating it. If you know why the key changed, replace it with"
        f" `{remove_command.group().strip()}; {accept}`."
    )


def _explain_unknown_key(fingerprint: str, files: ssh_config.KeyFiles, accept: str) -> str:
    """Say how to verify and save a host's key. `accept` is the command that saves it."""
    verify = (
        "Verify the fingerprint by running `ssh-keygen -lf /etc/ssh/ssh_host_*_key.pub` on the"
        " host's console"
    )

    # ssh saves a new key in the first of the user's files.
    discards_new_keys = not files.user or files.user[0] == Path(os.devnull)
    if discards_new_keys:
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

    The connection stays open until its connector and its agents have released it, or until this
    process exits or crashes. Ctrl-C does not interrupt it.
    """

    def __init__(self, host: Host, known_hosts: Path | None, greeting: str) -> None:
        """Start connecting in the background. The host will run the command `greeting` first."""
        self._users = 1
        self._counting = Lock()
        self._folder = _private_folder()
        folder = Path(self._folder.name)
        (folder / "config").write_bytes(os.fsencode(ssh_config.config()))
        socket_option = f"-oControlPath={folder}/socket"

        options = [*_master_options(host, known_hosts, folder), socket_option]
        script = MASTER_SCRIPT.format(greeting=greeting)
        remote_command = f"sh -c {shlex.quote(script)}"
        self._process = subprocess.Popen(
            ["ssh", "-F", folder / "config", *options, "--", host.ssh_address, remote_command],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            start_new_session=True,
        )

        self._log_lines: deque[bytes] = deque(maxlen=LOG_LINES)
        self._log_reader = Thread(target=self._read_log, daemon=True)
        self._log_reader.start()

        #: The prefix for running a command over this connection. "host" is a placeholder, because
        #: the socket is already connected. ProxyCommand makes ssh fail if the socket is gone.
        self.prefix = ["ssh", "-F", "/dev/null", socket_option, "-oProxyCommand=false", "host"]
        #: The host's OS name, if `wait_until_open` found that it is unsupported.
        self.unfit_system = ""
        #: What the host printed during `wait_until_open`.
        self.first_lines: list[str] = []

    def wait_until_open(self) -> bool:
        """Wait until the connection is ready. Return False if it closes first."""
        assert self._process.stdin  # noqa: S101 - narrows the type
        assert self._process.stdout  # noqa: S101

        # The host echoes its input once it is ready, so send a marker and wait for it to return.
        mark = secrets.token_hex(16).encode()
        with suppress(OSError):
            self._process.stdin.write(mark + b"\n")
            self._process.stdin.flush()

        for line in self._process.stdout:
            if line.rstrip().endswith(mark):
                return True

            text = line.decode("utf-8", "replace")
            self.first_lines.append(text)
            if UNFIT in text:
                self.unfit_system = _system_name(text)
        return False

    def is_lost(self) -> bool:
        return self._process.poll() is not None

    def _read_log(self) -> None:
        assert self._process.stderr  # noqa: S101 - narrows the type
        with suppress(ValueError):  # `close` may close the pipe mid-read
            self._log_lines.extend(self._process.stderr)

    def log(self) -> str:
        """Wait for `ssh` to exit, and return the last lines of its log."""
        self._log_reader.join()
        return b"".join(self._log_lines).decode("utf-8", "replace")

    def retain(self) -> None:
        """Keep the connection open until `release` has been called once more."""
        with self._counting:
            self._users += 1

    def release(self) -> None:
        with self._counting:
            self._users -= 1
            if self._users > 0:
                return
        kill(self._process)
        self._folder.cleanup()


def _system_name(line: str) -> str:
    """Return the OS name in a line such as `faultline-unfit PRETTY_NAME="Alpine Linux"`."""
    _, _, assignment = line.partition(UNFIT)
    _, _, name = assignment.partition("=")
    return name.strip('"\r\n') or "The host"


def _master_options(host: Host, known_hosts: Path | None, folder: Path) -> list[str]:
    """Return ssh's options for a master connection whose files are in `folder`."""
    settings = OPTIONS | _host_key_options(host, known_hosts, folder) | {"ControlMaster": "yes"}
    return ssh_config.options(host) + [f"-o{key}={value}" for key, value in settings.items()]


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
    """Return the options that override ssh_config's known_hosts files. Usually, there are none."""
    options = {}
    if known_hosts:
        options["UserKnownHostsFile"] = ssh_config.file_option(known_hosts)

    # A @revoked line applies only to the host names and ports on that line. Write an extra
    # known_hosts file that revokes the same keys for every host.
    files = ssh_config.key_files(host, known_hosts)
    if revoked_keys := ssh_config.revoked_keys(files.all):
        extra_file = folder / "revoked"
        extra_file.write_text("".join(f"@revoked * {key}\n" for key in revoked_keys), "utf-8")

        paths = [ssh_config.quoted(str(path)) for path in (*files.system, extra_file)]
        options["GlobalKnownHostsFile"] = " ".join(paths)
    return options


@contextmanager
def _run_with_input(command: list[str], content: bytes) -> Iterator[subprocess.Popen[bytes]]:
    """Start a command, write `content` to its stdin, and keep stdin open during the block.

    On exit, the local process is killed. The remote side then sees EOF and stops too.
    """
    read_end, write_end = os.pipe()
    try:
        process = subprocess.Popen(
            command,
            stdin=read_end,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            start_new_session=True,
        )
    finally:
        os.close(read_end)

    # Write from a thread, because `content` may not fit in the pipe.
    sender = Thread(target=_send, args=(write_end, content), daemon=True)
    sender.start()
    try:
        yield process
    finally:
        kill(process)
        sender.join()
        os.close(write_end)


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
