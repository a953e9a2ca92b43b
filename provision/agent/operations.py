"""Perform the actions of provisioning (provision/host/operations.py) on this host."""

import os
import shutil
import subprocess
from pathlib import Path

from faultline_common.files import atomic_file
from faultline_common.protocol.messages import EncodedMessage, Message, decode
from faultline_common.protocol.responder import failure_of
from provision.agent import accounts
from provision.agent.protocol import Request


class Outcome(Message):
    """How many requests of a series succeeded, and the error of the next one, if it failed."""

    succeeded: int
    error: str | None = None


class RunSeries(Request[Outcome]):
    """Run requests one after another until one fails, all in one round trip."""

    requests: list[EncodedMessage]
    seconds: float

    def run(self, folder: str) -> Outcome:
        for index, request in enumerate(self.requests):
            try:
                decode(request).run(folder)
            except Exception as error:
                return Outcome(succeeded=index, error=failure_of(error).message)
        return Outcome(succeeded=len(self.requests))

    def timeout(self) -> float:
        return self.seconds


class RunScript(Request[None]):
    """Run a shell script. If it fails, its output becomes the error message."""

    script: str

    def run(self, folder: str) -> None:
        run_command("sh", "-c", self.script)


class PutFile(Request[None]):
    """Atomically and durably replace a file. Nobody but `user` may control its directory."""

    path: str
    content: bytes
    owner: str
    group: str
    mode: int
    user: str = "root"

    def run(self, folder: str) -> None:
        with accounts.acting_as(*accounts.ids(self.user)):
            self._write()

    def _write(self) -> None:
        # Local hosts may write the same file at once, so the temporary name has to be unique.
        # Nobody else can open the file until it has its final owner.
        temporary = Path(f"{self.path}.{os.getpid()}.new")
        try:
            temporary.unlink(missing_ok=True)
            temporary.touch(0o600, exist_ok=False)
            temporary.write_bytes(self.content)
            if os.geteuid() == 0:
                shutil.chown(temporary, self.owner, self.group)
            temporary.chmod(self.mode)

            atomic_file.sync(temporary)
            atomic_file.rename(temporary, Path(self.path))
        finally:
            temporary.unlink(missing_ok=True)


def run_command(*words: str) -> None:
    """Run a command. Raises OSError with its output if it fails."""
    done = subprocess.run(words, capture_output=True, errors="replace", check=False)
    if done.returncode != 0:
        raise OSError(done.stderr.strip() or done.stdout.strip() or "(no message)")
