"""Locks on SSH hosts that end soon after their owner does.

A shell on the host holds the lock, and the controller renews it through the shell's input. If the
controller exits or is killed, the input closes and the lock ends at once. If the controller is
suspended or cut off, the renewals stop and the lease expires. The shell then closes the
controller's connection, which kills any commands that are still running on it.

The SSH connector calls `require_held` before every command, so a process that has lost a lock
cannot use that host until it leaves the block that needed the lock.
"""

from __future__ import annotations

import getpass
import math
import os
import re
import shlex
import socket
import subprocess
from contextlib import suppress
from dataclasses import dataclass
from threading import Event, Thread
from typing import IO, cast

from faultline_common.host_speed import timeout_scale
from faultline_common.wording import sentence
from provision.connect.contract import (
    OUTPUT_CHARACTERS,
    ConnectionFailed,
    Connector,
    ConnectorError,
    kill,
    script,
)
from provision.inventory.schema import Host

#: How long a lock lasts without a renewal. ssh also gives up on a silent host after 60 s, so a
#: command that has lost its connection can be repeated straight away.
LEASE_SECONDS = 60
RENEW_SECONDS = 5.0
#: How long to wait for the host to confirm a release.
RELEASE_SECONDS = 30.0

# HOLD runs in bash, which reads it from the same input as the renewals. The braces make bash read
# all of it first. Renewing starts no process, so it stays cheap on a slow or busy host.
#
# The first line of the lock file describes the owner. The second is the host's uptime, in seconds,
# at which the lease expires.
#
# The holder deletes the file when it is done, so a lock is valid only while the path still refers
# to the locked file.
HOLD = r"""{
is_current() { [ "$file" -ef /proc/$$/fd/9 ]; }
read_uptime() { IFS=. read -r uptime _ </proc/uptime; }

disconnect_owner() {
    local pid=$PPID
    while [ "${pid:-0}" -gt 1 ]; do
        case $(cat /proc/$pid/comm) in sshd | sshd-session) kill $pid; return ;; esac
        pid=$(sed -n 's/^PPid:\s*//p' /proc/$pid/status)
    done
}

until is_current; do
    exec 9<>"$file" || exit
    flock -w $wait_seconds 9
    case $? in
        0) ;;
        1)
            { read -r holder; read -r expiry; } <&9
            read_uptime
            printf '\nfaultline-held %s %s\n' "${expiry:+$((expiry - uptime))}" "$holder"
            exit ;;
        *) exit ;;
    esac
done

trap 'is_current && rm -f "$file"' EXIT
holder="$owner, since $(date '+%F %T %Z')"
record_renewal() {
    read_uptime
    # Overwrite the file without truncating it, so that a reader never finds it empty.
    printf '%s\n%s\n' "$holder" $((uptime + lease_seconds)) 1<>"$file"
}
: >"$file"
record_renewal
printf '\nfaultline-locked\n'

# The second `read` finds a renewal that arrived while this shell was starved of CPU time.
while read -r -t $lease_seconds request || read -r -t 1 request; do
    [ "$request" = release ] && exit
    is_current || break
    record_renewal
done
disconnect_owner
exit
}
"""
LOCKED = "faultline-locked"
HELD = re.compile(r"faultline-held (?P<seconds_left>-?\d+)? (?P<description>.*)")

#: The leases that this process depends on, including those that it has lost or could not get.
_needed_leases: list[Lease] = []


@dataclass(frozen=True)
class Holder:
    """The owner of a lock that could not be acquired. It may not have written its details yet."""

    #: The user, machine, process and start time, or "".
    description: str
    #: When the lease expires unless it is renewed, or None.
    seconds_left: int | None


class Lease:
    """The lock on the file `path` on an SSH host. Call `release` even if `acquire` fails."""

    def __init__(self, connector: Connector, path: str) -> None:
        self.connector = connector
        self._path = path
        self._shell: _Shell | None = None
        self._failure: ConnectionFailed | None = None
        self._released = Event()

    def acquire(self, wait_seconds: float) -> Holder | None:
        """Take the lock, and keep renewing it in the background.

        Return None on success. If the lock is still busy after `wait_seconds`, return its holder.
        Raises ConnectionFailed if the host is unreachable, or ConnectorError if locking fails.
        """
        try:
            holder = self._request(wait_seconds)
        except ConnectionFailed as error:
            # The host may come back, and we must not use it without the lock. Until `release`,
            # make every command for that host fail with the same error.
            self._failure = error
            _needed_leases.append(self)
            raise

        if holder is None:
            _needed_leases.append(self)
            renewer = Thread(target=self._keep_renewing, daemon=True)
            # debugpy and PyCharm would otherwise suspend it while a test is at a breakpoint.
            renewer.pydev_do_not_trace = True  # type: ignore[attr-defined]
            renewer.start()
        return holder

    def _request(self, wait_seconds: float) -> Holder | None:
        """Start the shell that holds the lock. Return None on success, or else the holder."""
        self._shell = _Shell(self.connector)
        self._shell.send(script(self._variables(wait_seconds) + HOLD))

        output = ""
        while line := self._shell.read_line():
            if line.strip() == LOCKED:
                return None
            if held := HELD.match(line):
                seconds_left = int(held["seconds_left"]) if held["seconds_left"] else None
                return Holder(held["description"], seconds_left)
            output += line

        # The shell exited without an answer. Run a trivial command first, which raises a better
        # error if the connection was lost or sudo does not work.
        self.connector.run("true")
        reason = sentence(output.strip()[-OUTPUT_CHARACTERS:] or "The shell exited")
        raise ConnectorError(
            f"{self.connector.host.name}: Cannot lock {self._path}: {reason} Check that `flock` is"
            " installed on the host, and that /run is writable."
        )

    def _variables(self, wait_seconds: float) -> str:
        """Return the shell assignments that configure HOLD."""
        variables = {
            "file": self._path,
            "owner": f"{getpass.getuser()} on {socket.gethostname()}, process {os.getpid()}",
            "wait_seconds": f"{wait_seconds:g}",
            "lease_seconds": str(math.ceil(LEASE_SECONDS * max(timeout_scale(), 1))),
        }
        return "".join(f"{name}={shlex.quote(value)}\n" for name, value in variables.items())

    def _keep_renewing(self) -> None:
        while self._shell and not self._released.wait(RENEW_SECONDS):
            self._shell.send("renew\n")

    def require_held(self) -> None:
        """Raise ConnectionFailed if the lock has been lost, or the host could not be reached."""
        if self._failure:
            raise ConnectionFailed(str(self._failure))
        if self._shell and self._shell.has_exited():
            raise lost_lock(self.connector.host)

    def release(self) -> None:
        self._released.set()
        if self in _needed_leases:
            _needed_leases.remove(self)
        if self._shell:
            self._shell.send("release\n")
            self._shell.close()


class _Shell:
    """A root shell on a host, whose input stays open."""

    def __init__(self, connector: Connector) -> None:
        self._process = subprocess.Popen(
            connector.command_line(["bash", "--norc", "-s"]),
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
        self._input = cast("IO[bytes]", self._process.stdin)
        self._output = cast("IO[bytes]", self._process.stdout)

    def send(self, text: str) -> None:
        with suppress(OSError, ValueError):  # the shell has exited or been closed
            self._input.write(os.fsencode(text))

    def read_line(self) -> str:
        return self._output.readline().decode("utf-8", "replace")

    def has_exited(self) -> bool:
        """Check for the end of the output. Unlike `poll`, this also works in a forked process."""
        os.set_blocking(self._output.fileno(), False)
        return self._output.read() == b""

    def close(self) -> None:
        try:
            with suppress(subprocess.TimeoutExpired):  # the lease will expire instead
                self._process.wait(RELEASE_SECONDS)
        finally:
            kill(self._process)


def require_held(host: Host) -> None:
    """Raise ConnectionFailed if this process needs a lock on `host` that it does not hold."""
    for lease in tuple(_needed_leases):
        if lease.connector.host == host:
            lease.require_held()


def holds_lock(connector: Connector) -> bool:
    """Return True if a lock depends on the connector's current connection."""
    return any(lease.connector is connector for lease in tuple(_needed_leases))


def lost_lock(host: Host) -> ConnectionFailed:
    return ConnectionFailed(
        f"{host.name}: This process has lost its lock on the host, so someone else may be using"
        " the cluster. Either the connection was lost, or this process was suspended for too long."
        " Try again."
    )
