"""The fallback that limits CPU time with SIGSTOP and SIGCONT, tested on real processes."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from cgroups import processes
from cgroups.hierarchy import GroupError
from cgroups.signals import Signals
from provision.agent.programs import process_tree
from tests.cgroups.test_groups import wait_until_throttled
from tests.support.netns import poll, unique_name

TREE = Signals()
#: In percent of one core. Even on a busy machine, a process with this limit is usually stopped.
LOW_LIMIT = 1


@pytest.fixture
def group() -> Iterator[str]:
    name = unique_name()
    yield f"{name}/h1/worker-0"
    TREE.remove(f"{name}/h1")
    assert not TREE.base(name).exists()


@pytest.fixture
def busy(group: str) -> Iterator[psutil.Popen]:
    """A busy process in the group, with a busy child."""
    command = ["sh", "-c", "spin() { while :; do :; done; }; spin & spin"]
    with psutil.Popen(command, start_new_session=True) as process:
        TREE.enter(group, process.pid)
        poll(process.children)
        yield process
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)


def limiters(group: str) -> list[psutil.Process]:
    """Return the limiter's guard and loop processes, in that order.

    Both processes keep the group's folder open, which is how they are recognized.
    """
    folder = str(TREE.path(group))
    found = {}
    for process in psutil.process_iter():
        with suppress(OSError, psutil.NoSuchProcess):
            files = [os.readlink(file) for file in Path(f"/proc/{process.pid}/fd").iterdir()]
            if folder in files:
                found[process] = process.ppid()
    pids = [process.pid for process in found]
    return sorted(found, key=lambda process: found[process] in pids)


def wait_for_progress(process: psutil.Process) -> None:
    """Wait until the process has used more CPU time."""
    before = sum(process.cpu_times()[:2])
    poll(lambda: sum(process.cpu_times()[:2]) > before)


def test_a_child_process_stays_limited_after_its_parent_dies(
    busy: psutil.Popen, group: str
) -> None:
    (child,) = busy.children()
    TREE.set_limit(group, LOW_LIMIT)
    # This membership file is stale: its start time belongs to an earlier process with our PID.
    stale = TREE.path(group) / f"{os.getpid()}-{processes.look(os.getpid()).start - 1}"
    stale.touch()
    wait_until_throttled(TREE, group)
    assert sorted(TREE.pids(group)) == [busy.pid, child.pid]
    assert not stale.exists()
    busy.kill()
    busy.wait()
    assert TREE.pids(group) == [child.pid]
    poll(lambda: child.status() == psutil.STATUS_STOPPED)
    wait_for_progress(child)


@pytest.mark.parametrize("killed", ["guard", "loop", "both"])
def test_killing_the_limiter_does_not_leave_the_group_stopped(
    busy: psutil.Popen, group: str, killed: str
) -> None:
    """The limiter is two processes, a guard and a loop, which restart each other.

    If both die, they are restarted when a process joins the group.
    """
    TREE.set_limit(group, LOW_LIMIT)
    poll(lambda: len(limiters(group)) == 2)
    before = limiters(group)
    poll(lambda: busy.status() == psutil.STATUS_STOPPED)
    for process in {"guard": before[:1], "loop": before[1:], "both": before}[killed]:
        process.kill()
    if killed == "both":
        poll(lambda: not TREE.is_enforced(group))
        TREE.enter(group, busy.pid)
    poll(lambda: len(limiters(group)) == 2 and limiters(group) != before)
    assert TREE.is_enforced(group)
    wait_for_progress(busy)
    wait_until_throttled(TREE, group)
    TREE.set_limit(group, None)
    assert not limiters(group)
    assert busy.status() != psutil.STATUS_STOPPED


def test_the_limiter_does_not_resume_a_paused_process(busy: psutil.Popen, group: str) -> None:
    tree, (child,) = process_tree.of(processes.look(busy.pid)), busy.children()
    TREE.set_limit(group, 10)
    for _ in range(3):
        tree.pause()
        used = busy.cpu_times()
        for _ in range(3):
            wait_for_progress(child)
        assert busy.cpu_times() == used
        tree.resume()
        wait_for_progress(busy)
    wait_until_throttled(TREE, group)

    # A paused process stays paused when the limit is removed.
    tree.pause()
    TREE.set_limit(group, None)
    assert busy.status() == psutil.STATUS_STOPPED
    tree.resume()
    wait_for_progress(busy)


def test_a_group_that_was_never_limited_has_never_been_throttled(group: str) -> None:
    assert TREE.pids(group) == []
    assert TREE.throttled(group) == 0


def test_another_users_directory_is_refused(tmp_path: Path) -> None:
    """Its owner could otherwise have us stop any of our processes, by adding it to a group."""
    root = tmp_path / "cpu"
    tree = Signals(root)
    root.mkdir()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "geteuid", lambda: root.stat().st_uid + 1)
        with pytest.raises(GroupError, match="belongs to another user"):
            tree.create("lab/h1")
        with pytest.raises(GroupError, match="belongs to another user"):
            Signals(root)
    assert not list(root.iterdir())
