"""Signals and commands where Python lacks memfd_create and pidfds, or the kernel does."""

from __future__ import annotations

import errno
import os
import signal
import subprocess

import pytest

from cgroups import processes
from provision.agent.programs import process_tree
from provision.connect.loopback import LoopbackConnector
from provision.inventory.model import Host
from tests.netns import poll


@pytest.fixture(params=["Python", "the kernel"], autouse=True)
def _lacking(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> int:
        raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))

    for name in ("memfd_create", "pidfd_open"):
        if request.param == "Python":
            monkeypatch.delattr(os, name, raising=False)
        else:
            monkeypatch.setattr(os, name, refuse, raising=False)


def test_a_command_gets_its_input() -> None:
    assert LoopbackConnector(Host("h1", "127.0.0.1")).run("cat", stdin="words").stdout == "words"


def test_signals_reach_exactly_their_process() -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        process = processes.look(child.pid)
        process._replace(start=process.start + 1).send(signal.SIGKILL)
        process_tree.of(process).pause()
        assert processes.look(child.pid).state == "T"
        process.send(signal.SIGKILL)
        poll(lambda: child.poll() == -signal.SIGKILL)
