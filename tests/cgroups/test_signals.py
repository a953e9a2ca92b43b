"""Limits by signals, on real processes: who is slowed, and that nobody stays stopped."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from cgroups import processes
from cgroups.signals import Signals
from provision.agent.programs import process_tree
from tests.cgroups.test_groups import limited_to
from tests.netns import poll, unique_name

TREE = Signals()


@pytest.fixture
def group() -> Iterator[str]:
    name = unique_name()
    yield f"{name}/h1/worker-0"
    TREE.remove(f"{name}/h1")
    assert not TREE.base(name).exists()


@pytest.fixture
def busy(group: str) -> Iterator[psutil.Popen]:
    """A busy process in the group, with a busy child."""
    command = [sys.executable, "-c", "import os\nos.fork()\nwhile True: pass"]
    with psutil.Popen(command, start_new_session=True) as process:
        TREE.enter(group, process.pid)
        poll(process.children)
        yield process
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)


def keepers(group: str) -> list[psutil.Process]:
    """The limit's guard and its loop, which have the group's folder open."""
    found = {}
    for process in psutil.process_iter():
        with suppress(OSError, psutil.NoSuchProcess):
            files = [file.resolve() for file in Path(f"/proc/{process.pid}/fd").iterdir()]
            if TREE.path(group) in files:
                found[process] = process.ppid()
    pids = [process.pid for process in found]
    return sorted(found, key=lambda process: found[process] in pids)


def works(process: psutil.Process) -> None:
    """Wait until the process has used CPU time."""
    before = sum(process.cpu_times()[:2])
    poll(lambda: sum(process.cpu_times()[:2]) > before)


def test_children_share_the_limit_also_without_their_parent(busy: psutil.Popen, group: str) -> None:
    """Given a busy process and its child, and a file of a process whose id is another's now. Expect
    the first two to get no more than the limit together, and the other never to be in the group."""
    (child,) = busy.children()
    TREE.set_limit(group, 20)
    other = TREE.path(group) / f"{os.getpid()}-{processes.look(os.getpid()).start - 1}"
    other.touch()
    assert sorted(limited_to(TREE, group, 26).pids) == [busy.pid, child.pid]
    assert not other.exists()
    busy.kill()
    busy.wait()
    assert TREE.pids(group) == [child.pid]
    poll(lambda: child.status() == psutil.STATUS_STOPPED)
    works(child)


@pytest.mark.parametrize("killed", ["guard", "loop", "both"])
def test_nobody_stays_stopped(busy: psutil.Popen, group: str, killed: str) -> None:
    """Given a limit, and what keeps it killed while the group stands still. Expect the limit to be
    kept by others: at once, or from the next use of the group on."""
    TREE.set_limit(group, 5)
    poll(lambda: len(keepers(group)) == 2)
    before = keepers(group)
    poll(lambda: busy.status() == psutil.STATUS_STOPPED)
    for process in {"guard": before[:1], "loop": before[1:], "both": before}[killed]:
        process.kill()
    if killed == "both":
        poll(lambda: not TREE.is_enforced(group))
        TREE.enter(group, busy.pid)
    poll(lambda: len(keepers(group)) == 2 and keepers(group) != before)
    assert TREE.is_enforced(group)
    works(busy)
    limited_to(TREE, group, 8.75)
    TREE.set_limit(group, None)
    assert not keepers(group)
    assert busy.status() != psutil.STATUS_STOPPED


def test_a_paused_process_stays_paused(busy: psutil.Popen, group: str) -> None:
    """Given a slow process that is paused. Expect it to stand still while others of the group go
    on, and to be slow again when it is resumed."""
    tree = process_tree.of(processes.look(busy.pid))
    TREE.set_limit(group, 10)
    for _ in range(3):
        tree.pause()
        used = busy.cpu_times()
        for _ in range(3):
            works(busy.children()[0])
        assert busy.cpu_times() == used
        tree.resume()
        works(busy)
        limited_to(TREE, group, 20, 0.3)
    # If the limit ends first, expect it to be paused still
    tree.pause()
    TREE.set_limit(group, None)
    assert busy.status() == psutil.STATUS_STOPPED
    tree.resume()
    works(busy)
