"""A stand-in for the SFTP client that Fabric's `put` and `get` use."""

from __future__ import annotations

import os
import shlex
from pathlib import Path
from typing import IO, Any

from provision.connect.contract import Connector


class Files:
    """SFTP-style access to a host's files.

    Relative paths are resolved against `folder`. Methods raise OSError or ConnectionFailed.
    """

    def __init__(self, connector: Connector, folder: str) -> None:
        self._connector, self._folder = connector, folder

    def getcwd(self) -> str:
        return self._folder

    def stat(self, path: str) -> os.stat_result:
        return os.stat_result((int(self._run("stat -Lc %f --", path), 16), *[0] * 9))

    def chmod(self, path: str, mode: int) -> None:
        self._run(f"chmod {mode:o} --", path)

    def put(self, localpath: str, remotepath: str) -> None:
        self._run("cat >", remotepath, Path(localpath).read_bytes())

    def putfo(self, fl: IO[Any], remotepath: str) -> None:
        self._run("cat >", remotepath, fl.read())

    def get(self, remotepath: str, localpath: str) -> None:
        Path(localpath).write_bytes(self._run("cat --", remotepath))

    def getfo(self, remotepath: str, fl: IO[bytes]) -> None:
        fl.write(self._run("cat --", remotepath))

    def _run(self, command: str, path: str, stdin: str | bytes | None = None) -> bytes:
        line = f"cd {self._folder} && {command} {shlex.quote(path)}"
        done = self._connector.run_bytes(line, stdin)
        if done.exit_code:
            reason = done.stderr.decode(errors="replace").strip()
            exists = f"cd {self._folder} && test -e {shlex.quote(path)}"
            is_missing = self._connector.run_bytes(exists).exit_code != 0
            raise (FileNotFoundError if is_missing else OSError)(
                f"{self._connector.host.name}: {reason}"
            )
        return done.stdout
