"""Commands and signals still work if Python or the kernel lacks memfd_create and pidfds."""

from __future__ import annotations

import errno
import os
import signal
import subprocess

import pytest

from cgroups import processes
from provision.agent.programs import process_tree
from provision.connect.local_connectors import LoopbackConnector
from provision.inventory.schema import Host
from tests.support.netns import poll


@pytest.fixture(params=["Python", "kernel"], autouse=True)
def _unavailable(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> int:
        raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))

    for name in ("memfd_create", "pidfd_open"):
        if request.param == "Python":
            monkeypatch.delattr(os, name, raising=False)
        else:
            monkeypatch.setattr(os, name, refuse, raising=False)


def test_a_command_receives_its_standard_input_without_memfd_create() -> None:
    assert LoopbackConnector(Host("h1", "127.0.0.1")).run("cat", stdin="words").stdout == "words"


def test_a_signal_is_not_sent_to_a_process_that_has_reused_the_pid() -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        process = processes.look(child.pid)
        process._replace(start=process.start + 1).send(signal.SIGKILL)
        process_tree.of(process).pause()
        assert processes.look(child.pid).state == "T"
        process.send(signal.SIGKILL)
        poll(lambda: child.poll() == -signal.SIGKILL)
