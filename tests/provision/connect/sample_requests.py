"""Requests for testing the agent's connection, and a host directory whose agent can run them."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from importlib import import_module
from pathlib import Path

from faultline_common.protocol.messages import Message, Progress, RequestError
from faultline_common.protocol.responder import progress_listener
from provision.agent import lifeline
from provision.agent.protocol import Request

CHECKOUT = Path(__file__).parents[3]


class Identity(Message):
    agent: int
    handler: int


class Identify(Request[Identity]):
    def run(self, folder):
        return Identity(agent=os.getppid(), handler=os.getpid())


class Shell(Request[str]):
    command: str
    seconds: float = 90

    def run(self, folder):
        progress_listener.get()(Progress(done=1, total=2))
        return os.fsdecode(subprocess.check_output(self.command, shell=True, cwd=folder))

    def timeout(self):
        return self.seconds


class DetachedShell(Shell):
    def run(self, folder):
        with lifeline.detached():
            return super().run(folder)


class Blocks(Request[Iterator[bytes]]):
    """Yield blocks of a megabyte forever, and count them in the size of the file `sent`."""

    def run(self, folder):
        with open(f"{folder}/sent", "wb", buffering=0) as sent:
            while True:
                yield bytes([sent.tell() % 256]) * 2**20
                sent.write(b".")


class Outdate(Request[None]):
    """Answer once as an agent does whose software has been replaced."""

    def run(self, folder):
        with suppress(FileExistsError):
            os.mkdir(f"{folder}/replaced")
            raise RequestError("outdated", "The host's software has just been replaced.")


class Lie(Request[int]):
    def run(self, folder):
        return "one"


class ImportMissing(Request[None]):
    def run(self, folder):
        import_module("deleted_library")


def install_agent(folder: Path) -> str:
    """Make `folder` look like a provisioned host, whose agent can import this module."""
    (folder / "env/lib/python3/site-packages/provision/agent").mkdir(parents=True)
    python = folder / "env/bin/python"
    python.parent.mkdir()
    # The noise is what a login shell might print. `shift` drops -I, which would hide the tests.
    python.write_text(
        f'#!/bin/sh\necho Welcome; shift; PYTHONPATH={CHECKOUT} exec {sys.executable} "$@"\n'
    )
    python.chmod(0o755)
    return str(folder)
