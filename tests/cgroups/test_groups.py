"""Groups on this machine's own kernel, by its control groups and by signals: shares measured,
groups kept, nothing left behind."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from itertools import cycle
from pathlib import Path

import pytest

from cgroups import enter
from cgroups import probe as probe_module
from cgroups.detect import hierarchy
from cgroups.hierarchy import GroupError, Hierarchy
from cgroups.probe import Measurement, probe
from cgroups.signals import Signals
from tests.machine import require_root, skip
from tests.netns import poll, unique_name

CHECKOUT = Path(__file__).parents[2]
#: Runs a command as in a container whose control groups are read-only.
READ_ONLY = """
awk '$3 ~ /^cgroup/ { print $2 }' /proc/self/mounts | xargs -n 1 mount -o remount,ro,bind
exec "$@"
"""


@pytest.fixture(params=["control groups", "signals"])
def tree(request: pytest.FixtureRequest) -> Hierarchy:
    if os.geteuid() != 0:
        pytest.skip("needs root")
    if request.param == "signals":
        return Signals()
    tree = hierarchy()
    if not tree.version:
        skip("no control groups")
    return tree


@pytest.fixture
def cluster(tree: Hierarchy) -> Iterator[str]:
    """The name of a cluster of groups; nothing of it is left, whatever the test did."""
    name = unique_name()
    yield name
    tree.remove(f"{name}/h1")
    assert not tree.base(name).exists()


def program(tree: Hierarchy) -> list[str]:
    """The command line that uses this kind of groups."""
    container = []
    if tree.version != hierarchy().version:
        require_root()  # to hide the control groups
        container = ["unshare", "--mount", "sh", "-c", READ_ONLY, "sh"]
    return [*container, sys.executable, "-m", "cgroups"]


def run(tree: Hierarchy, *arguments: str, code: int = 0) -> str:
    command = [*program(tree), *arguments]
    done = subprocess.run(command, cwd=CHECKOUT, capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stderr
    return done.stdout + done.stderr


def limited_to(tree: Hierarchy, group: str, most: float, seconds: float = 1.0) -> Measurement:
    """Measure the group until it gets no more than `most`: if others keep the processor from the
    loop that stops it, it gets more for a moment, and less afterwards."""
    found: list[Measurement] = []

    def measured() -> bool:
        found.append(probe(tree, group, seconds))
        return found[-1].share <= most

    poll(measured)
    return found[-1]


def test_a_limited_group_gets_its_share(tree: Hierarchy, cluster: str) -> None:
    """Given 5 % of a core. Expect CPU seconds to be no more of the clock than that, and more
    again once the limit is gone. Others work on this machine, so less is no failure."""
    group = f"{cluster}/h1/worker-0"
    tree.set_limit(group, 5)
    limited = limited_to(tree, group, 8.75)
    assert limited.limit == 5
    assert limited.share > 0
    assert limited.throttled > 0
    tree.set_limit(group, None)
    free = probe(tree, group, 0.3)
    assert (free.limit, free.throttled) == (None, 0)
    assert free.share > 1.3 * limited.share
    assert not tree.pids(group)


@pytest.mark.parametrize("name", ["tasks", "notify_on_release", "cgroup.procs", "limit"])
def test_a_group_can_be_named_after_a_control_file(
    tree: Hierarchy, cluster: str, name: str
) -> None:
    # Given a host and a program with that name
    group = f"{cluster}/{name}/{name}"
    try:
        # If the program is limited. Expect the limit to be set, and processes to be able to join
        tree.set_limit(group, 50)
        assert tree.limit(group) == 50
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
            tree.enter(group, child.pid)
            assert tree.pids(group) == [child.pid]
    finally:
        tree.remove(f"{cluster}/{name}")


def test_a_reading_that_comes_late_shows_no_greater_share(
    tree: Hierarchy, cluster: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    group, used = f"{cluster}/h1/worker-0", probe_module._cpu_seconds
    late = cycle((0.0, 0.0, 1.0, 0.0))
    monkeypatch.setattr(
        probe_module, "_cpu_seconds", lambda pids: time.sleep(next(late)) or used(pids)
    )
    tree.set_limit(group, 20)
    limited_to(tree, group, 30, 0.5)


def test_what_is_executed_is_inside_and_unprivileged(tree: Hierarchy, cluster: str) -> None:
    """Given `exec` with a user. Expect the command, and what it forks, in the group from its
    first instruction on, under the same process id, without root."""
    group = f"{cluster}/h1/worker-0"
    shell = "cat /proc/self/cgroup; id -u; id -G; echo $$; read wait"
    command = [*program(tree), "exec", "--group", group, "--user", "nobody"]
    with subprocess.Popen(
        [*command, "--", "sh", "-c", shell, "wc.worker"],
        cwd=CHECKOUT,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        assert process.stdout is not None
        lines = [process.stdout.readline().strip()]
        while "/" in lines[-1]:
            lines.append(process.stdout.readline().strip())
        groups, pid = process.stdout.readline().strip(), process.stdout.readline().strip()
        in_kernel = any(line.endswith(f"/faultline-{group}") for line in lines)
        assert in_kernel == bool(tree.version)
        assert (lines[-1], groups, int(pid)) == ("65534", "65534", process.pid)
        assert tree.pids(group) == [process.pid]
        if tree.version:  # a worker yields to its host's driver
            name, weight = {1: ("cpu.shares", 204), 2: ("cpu.weight", 20)}[tree.version]
            assert int((tree.path(group) / name).read_text()) == weight
        process.kill()
    poll(lambda: not tree.pids(group))


def test_the_limit_is_the_groups(tree: Hierarchy, cluster: str) -> None:
    """Given a limit on a group. If its process ends and another enters. Expect the same limit,
    also set before the first one came."""
    group = f"{cluster}/h1/worker-0"
    assert run(tree, "get", group) == "max\n"
    run(tree, "set", group, "37.5")
    for _ in range(2):
        run(tree, "exec", "--group", group, "--", "true")
        assert run(tree, "get", group) == "37.5\n"
    run(tree, "set", group, "max")
    assert tree.limit(group) is None


def test_remove_takes_only_the_hosts_groups(tree: Hierarchy, cluster: str) -> None:
    for host in ("h1", "h2"):
        tree.create(f"{cluster}/{host}/worker-0")
    removed = tree.remove(f"{cluster}/h2")
    assert [path.name for path in removed] == ["worker-0", "h2"]
    assert tree.path(f"{cluster}/h1/worker-0").is_dir()
    assert tree.remove(f"{cluster}/h2") == []


def test_a_group_in_use_is_not_removed(
    tree: Hierarchy, cluster: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("cgroups.hierarchy.LEAVE_SECONDS", 0.1)
    group = f"{cluster}/h1/worker-0"
    with subprocess.Popen(["sleep", "60"]) as process:
        tree.enter(group, process.pid)
        try:
            with pytest.raises(GroupError, match="still in use"):
                tree.remove(group)
        finally:
            process.kill()


@pytest.mark.parametrize("typed", ["0.9", "100000", "nan", ""])
def test_limits_out_of_range_are_refused(cluster: str, tree: Hierarchy, typed: str) -> None:
    said = run(tree, "set", f"{cluster}/h1/worker-0", typed, code=2)
    assert f"1 and {100 * (os.cpu_count() or 1)} (percent of one core" in said


@pytest.mark.parametrize("name", ["", "..", "a/../b", "/a", "a//b", "a/b/", "A"])
def test_names_that_lead_elsewhere_are_refused(tree: Hierarchy, name: str) -> None:
    with pytest.raises(GroupError, match="Invalid group name"):
        tree.path(name)


def test_a_program_that_cannot_enter_its_group_runs_all_the_same(
    capsys: pytest.CaptureFixture[str],
) -> None:
    """Expect one line that says so, and no exception."""
    assert enter.enter("lab/../worker-0") is False
    said = capsys.readouterr().err
    assert said.count("\n") == 1
    assert "cannot be slowed down" in said


def test_the_kind_is_found_by_what_may_be_changed(tmp_path: Path) -> None:
    """Given mounts of a hybrid machine, of a v2 one, of one whose v2 lacks the controller, and of a
    container that has processes in what it sees as the root."""
    v1, v2, mounts = tmp_path / "v1", tmp_path / "v2", tmp_path / "mounts"
    v1.mkdir()
    v2.mkdir()
    controllers, processes = v2 / "cgroup.controllers", v2 / "cgroup.procs"
    controllers.write_text("memory pids\n")
    mounts.write_text(f"cgroup {v1} cgroup rw,cpu,cpuacct 0 0\ncgroup2 {v2} cgroup2 rw\n")
    assert (hierarchy(mounts).version, hierarchy(mounts).root) == (1, v1)
    mounts.write_text(f"cgroup x cgroup rw,memory 0 0\ncgroup2 {v2} cgroup2 rw 0 0\n")
    assert hierarchy(mounts).version == 0
    controllers.write_text("cpu memory\n")
    assert (hierarchy(mounts).version, hierarchy(mounts).root) == (2, v2)
    (v2 / "cgroup.type").write_text("domain\n")
    processes.write_text("1\n17\n")
    assert hierarchy(mounts).version == 0
    processes.write_text("")
    assert hierarchy(mounts).version == 2


def test_a_rehearsal_leaves_nothing(tree: Hierarchy) -> None:
    name = unique_name()
    assert run(tree, "rehearse", name) == ""
    assert not tree.base(name).exists()
