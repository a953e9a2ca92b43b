"""A script on a host whose input and output pass while it runs."""

from __future__ import annotations

import os
import signal
import subprocess
from contextlib import suppress
from typing import IO, cast

from provision.connect.contract import Connector, script

# GUARD leads a session of its own on the host, and is one line that any login shell accepts.
#
# Input: lines of escaped bytes. The first is the script, the others are its input, which an empty
# line ends. So the end of GUARD's own input means that the controller has given up or died: GUARD
# then kills the session. The two `cat` keep GUARD alive while a child has the script's output open.
GUARD = (
    'read -r line || exit 137; printf -v script %b "$line"; set -o pipefail; exec 3<&0;'
    ' exec < <(exec <&3 2>/dev/null; trap "" PIPE;'
    ' while read -r line; do [ "$line" ] && printf %b "$line" || exec >&-; done;'
    ' kill -0 $$ && setsid sh -c "kill -KILL -$$; pkill -KILL -s $$") 3<&-;'
    ' { sh -c "$script" 2>&1 >&4 4>&- 5>&- | cat >&5; } 4>&1 5>&2 2>/dev/null | cat'
)


class Session:
    """A running script, as root. It ends with `kill` or with this program."""

    def __init__(self, connector: Connector, command: str) -> None:
        self._process = subprocess.Popen(
            connector.command_line(["setsid", "-fw", "bash", "--norc", "-c", GUARD]),
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            start_new_session=True,
        )
        pipes = self._process.stdin, self._process.stdout, self._process.stderr
        self._stdin, self.stdout, self.stderr = cast("tuple[IO[bytes], ...]", pipes)
        self.send(os.fsencode(script(command, None)))

    def exit_code(self) -> int | None:
        """Return None while the script runs, and 255 if an SSH connection was lost."""
        return self._process.poll()

    def send(self, data: bytes) -> None:
        """Pass input to the script; b"" ends its input."""
        with suppress(OSError, ValueError):  # it has ended, or was killed
            self._stdin.write(b"".join(b"\\x%02x" % byte for byte in data) + b"\n")

    def kill(self) -> None:
        """Kill the script and its children. Those of a script that has ended stay."""
        if self._process.poll() is None:
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
        self._stdin.close()
        self._process.wait()
