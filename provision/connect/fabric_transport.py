"""Stand-ins for the SSH session and SFTP client behind Fabric's `run`, `put` and `get`.

They work through any connector, and so on every kind of host.
"""

from __future__ import annotations

import os
import shlex
import signal
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import IO, cast

from cgroups import dispositions
from provision.connect.contract import Connector, script

# GUARD wraps the script in a new session on the host. It is a single line so that any login shell
# accepts it.
#
# Its input consists of lines of escaped bytes. The first line is the script, and the rest are the
# script's input, terminated by an empty line. EOF therefore means that the controller disconnected
# or died, in which case GUARD kills the session. The two `cat` processes keep GUARD alive for as
# long as any child has the script's output open.
GUARD = (
    'read -r line || exit 137; printf -v script %b "$line"; set -o pipefail; exec 3<&0;'
    ' exec < <(exec <&3 2>/dev/null; trap "" PIPE;'
    ' while read -r line; do [ "$line" ] && printf %b "$line" || exec >&-; done;'
    ' kill -0 $$ && setsid sh -c "kill -KILL -$$; pkill -KILL -s $$") 3<&-;'
    ' { sh -c "$script" 2>&1 >&4 4>&- 5>&- | cat >&5; } 4>&1 5>&2 2>/dev/null | cat'
)


class Session:
    """A script running as root on a host, with streaming I/O. It dies if this process exits."""

    def __init__(self, connector: Connector, command: str) -> None:
        self._process = subprocess.Popen(
            connector.command_line(["setsid", "-fw", "bash", "--norc", "-c", GUARD]),
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            start_new_session=True,
            preexec_fn=dispositions.reset_in_child(),  # noqa: PLW1509 - takes no locks
        )
        self._stdin = cast("IO[bytes]", self._process.stdin)
        self.stdout = cast("IO[bytes]", self._process.stdout)
        self.stderr = cast("IO[bytes]", self._process.stderr)

        # GUARD takes its first line of input as the script to run.
        self.send(os.fsencode(script(command)))

    def exit_code(self) -> int | None:
        """Return the script's exit code, or None if it is still running.

        The code is 255 if the SSH connection was lost.
        """
        return self._process.poll()

    def send(self, data: bytes) -> None:
        """Write to the script's stdin. Pass b"" to close it."""
        escaped = b"".join(b"\\x%02x" % byte for byte in data)
        with suppress(OSError, ValueError):  # the script has exited or was killed
            self._stdin.write(escaped + b"\n")

    def kill(self) -> None:
        """Kill the script and its child processes.

        If the script has already exited, any remaining child processes are left running.
        """
        if self._process.poll() is None:
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
        self._stdin.close()
        self._process.wait()


class Files:
    """SFTP-style access to a host's files.

    Relative paths are resolved against `folder`. Methods raise OSError or ConnectionFailed.
    """

    def __init__(self, connector: Connector, folder: str) -> None:
        self._connector = connector
        self._folder = folder

    def getcwd(self) -> str:
        return self._folder

    def stat(self, path: str) -> os.stat_result:
        """Return a file's mode. The other nine fields are 0, because Fabric does not use them."""
        mode = int(self._run("stat -Lc %f --", path), 16)
        return os.stat_result((mode, 0, 0, 0, 0, 0, 0, 0, 0, 0))

    def chmod(self, path: str, mode: int) -> None:
        self._run(f"chmod {mode:o} --", path)

    def put(self, localpath: str, remotepath: str) -> None:
        self._run("cat >", remotepath, Path(localpath).read_bytes())

    def putfo(self, fl: IO[str] | IO[bytes], remotepath: str) -> None:
        self._run("cat >", remotepath, fl.read())

    def get(self, remotepath: str, localpath: str) -> None:
        Path(localpath).write_bytes(self._run("cat --", remotepath))

    def getfo(self, remotepath: str, fl: IO[bytes]) -> None:
        fl.write(self._run("cat --", remotepath))

    def _run(self, command: str, path: str, stdin: str | bytes | None = None) -> bytes:
        """Run `command PATH` on the host, and return its output."""
        done = self._connector.run_bytes(self._shell_line(command, path), stdin)
        if done.exit_code == 0:
            return done.stdout

        reason = done.stderr.decode(errors="replace").strip()
        message = f"{self._connector.host.name}: {reason}"
        if not self._exists(path):
            raise FileNotFoundError(message)
        raise OSError(message)

    def _exists(self, path: str) -> bool:
        return self._connector.run_bytes(self._shell_line("test -e", path)).exit_code == 0

    def _shell_line(self, command: str, path: str) -> str:
        return f"cd {self._folder} && {command} {shlex.quote(path)}"
