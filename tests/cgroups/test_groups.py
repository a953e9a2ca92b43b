"""CPU limits on this machine, enforced by real cgroups and by the fallback that uses signals."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from cgroups import cpu_share as probe_module
from cgroups.__main__ import main
from cgroups.cpu_share import Measurement, probe
from cgroups.detect import enter, hierarchy
from cgroups.hierarchy import GroupError, Hierarchy
from cgroups.processes import cpu_ns
from cgroups.signals import Signals
from tests.runner.machine import require_root, skip
from tests.support.netns import SECONDS, poll, unique_name

CHECKOUT = Path(__file__).parents[2]
#: A shell script that runs a command with read-only cgroups, as in a container.
READ_ONLY = """
awk '$3 ~ /^cgroup/ { print $2 }' /proc/self/mounts | xargs -n 1 mount -o remount,ro,bind
exec "$@"
"""
#: A program that dies as soon as it has started measuring a group.
DYING_PROBE = """
import os, pathlib, sys, time
from cgroups import cpu_share, signals
cpu_share.SETTLE_SECONDS = cpu_share.SPINNER_LIFE_SECONDS = 0.005
time.sleep = lambda seconds: os._exit(0)
cpu_share.probe(signals.Signals(pathlib.Path(sys.argv[1])), "lab/h1", seconds=0)
"""


@pytest.fixture(params=["cgroups", "signals"])
def tree(request: pytest.FixtureRequest) -> Hierarchy:
    if os.geteuid() != 0:
        pytest.skip("needs root")
    if request.param == "signals":
        return Signals()
    tree = hierarchy()
    if not tree.version:
        skip("needs cgroups")
    return tree


@pytest.fixture
def cluster(tree: Hierarchy) -> Iterator[str]:
    """A unique cluster name. Its groups are removed after the test."""
    name = unique_name()
    yield name
    tree.remove(f"{name}/h1")
    assert not tree.base(name).exists()


def program(tree: Hierarchy) -> list[str]:
    """Return a `python -m cgroups` command line that uses the same backend as `tree`."""
    container = []
    if tree.version != hierarchy().version:
        require_root()  # only root can make the cgroups read-only
        container = ["unshare", "--mount", "sh", "-c", READ_ONLY, "sh"]
    return [*container, sys.executable, "-m", "cgroups"]


def run(tree: Hierarchy, *arguments: str, code: int = 0) -> str:
    command = [*program(tree), *arguments]
    done = subprocess.run(command, cwd=CHECKOUT, capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stderr
    return done.stdout + done.stderr


def wait_until_throttled(tree: Hierarchy, group: str) -> None:
    """Wait for a busy group to use more CPU time, and then to be throttled again.

    Both are counters that only grow, so a busy machine can delay this, but cannot change the
    outcome. A group that has no limit is never throttled.
    """

    def used_ns() -> int:
        return sum(cpu_ns(pid) for pid in tree.pids(group))

    used_before = used_ns()
    poll(lambda: used_ns() > used_before)
    throttled_before = tree.throttled(group)
    poll(lambda: tree.throttled(group) > throttled_before)


@pytest.fixture
def cli(tree: Hierarchy, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]):
    """Return a function that runs `python -m cgroups` in this process and returns its output."""
    monkeypatch.setattr("cgroups.__main__.hierarchy", lambda: tree)
    monkeypatch.setattr("cgroups.detect.hierarchy", lambda: tree)

    def cli(*arguments: str, code: int = 0) -> str:
        assert main(list(arguments)) == code
        return "".join(capsys.readouterr())

    return cli


def test_a_group_is_throttled_until_its_limit_is_removed(
    tree: Hierarchy, cluster: str, cli, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(probe_module, "probe", partial(probe, seconds=0.1))
    group = f"{cluster}/h1/worker-0"
    tree.set_limit(group, 5)
    with monkeypatch.context() as patch:
        # Instead of sleeping for a fixed time, the probe waits for its load to reach the limit.
        clock = SimpleNamespace(
            monotonic=time.monotonic, sleep=lambda _: wait_until_throttled(tree, group)
        )
        patch.setattr(probe_module, "time", clock)
        limited = probe(tree, group, seconds=SECONDS)
    assert limited.limit == 5
    assert limited.throttled > 0
    assert limited.share > 0

    tree.set_limit(group, None)
    unlimited = Measurement(**json.loads(cli("probe", group)))
    assert (unlimited.limit, unlimited.throttled) == (None, 0)
    assert not tree.pids(group)


def test_a_group_gets_no_more_cpu_time_than_its_limit(tree: Hierarchy, cluster: str) -> None:
    """A busy machine can only lower the share, unless it makes the limiter stop the group late.

    The group repays any such excess, so only the last one counts. The bound allows 0.3 s for it.
    """
    group = f"{cluster}/h1/worker-0"
    tree.set_limit(group, 20)
    assert probe(tree, group, seconds=3).share <= 30


@pytest.mark.parametrize("name", ["tasks", "notify_on_release", "cgroup.procs", "limit"])
def test_a_group_can_be_named_after_a_control_file(
    tree: Hierarchy, cluster: str, name: str
) -> None:
    group = f"{cluster}/{name}/{name}"
    try:
        tree.set_limit(group, 50)
        assert tree.limit(group) == 50
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
            tree.enter(group, child.pid)
            assert tree.pids(group) == [child.pid]
    finally:
        tree.remove(f"{cluster}/{name}")


def test_a_delayed_reading_does_not_inflate_the_measured_share(
    tree: Hierarchy, cluster: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The probe's load seems to use exactly 20% of a core, and its final sample is 0.5 s late."""
    delays = iter((0.0, 0.0, 0.5, 0.0))

    def cpu_seconds(pids: list[int]) -> dict[int, float]:
        time.sleep(next(delays))
        return dict.fromkeys(pids, 0.2 * time.monotonic())

    monkeypatch.setattr(probe_module, "_cpu_seconds", cpu_seconds)
    group = f"{cluster}/h1/worker-0"
    tree.set_limit(group, 20)
    assert 0 < probe(tree, group, seconds=0.25).share <= 20


def test_the_exec_command_runs_a_program_in_the_group_as_the_given_user(
    tree: Hierarchy, cluster: str
) -> None:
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
        if tree.version:  # workers get a lower CPU weight than the driver
            name, weight = {1: ("cpu.shares", 204), 2: ("cpu.weight", 20)}[tree.version]
            assert int((tree.path(group) / name).read_text()) == weight
        process.kill()
    poll(lambda: not tree.pids(group))


def test_a_limit_persists_after_the_processes_in_its_group_exit(
    tree: Hierarchy, cluster: str, cli
) -> None:
    group = f"{cluster}/h1/worker-0"
    assert cli("get", group) == "max\n"
    cli("set", group, "37.5")
    for _ in range(2):
        run(tree, "exec", "--group", group, "--", "true")
        assert cli("get", group) == "37.5\n"
    cli("set", group, "max")
    assert tree.limit(group) is None


def test_removing_a_hosts_groups_leaves_other_hosts_alone(
    tree: Hierarchy, cluster: str, cli
) -> None:
    for host in ("h1", "h2"):
        tree.create(f"{cluster}/{host}/worker-0")
    removed = cli("remove", f"{cluster}/h2").splitlines()
    assert [Path(path).name for path in removed] == ["worker-0", "h2"]
    assert tree.path(f"{cluster}/h1/worker-0").is_dir()
    assert tree.remove(f"{cluster}/h2") == []


def test_a_group_is_not_removed_while_it_contains_a_process(
    tree: Hierarchy, cluster: str, cli, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("cgroups.hierarchy.LEAVE_SECONDS", 0.01)
    group = f"{cluster}/h1/worker-0"
    with subprocess.Popen(["sleep", "60"]) as process:
        tree.enter(group, process.pid)
        try:
            output = cli("remove", group, code=1)
            assert f"still in use. Stop these processes: {process.pid}" in output
        finally:
            process.kill()


@pytest.mark.parametrize("limit", ["0.9", "100000", "nan", ""])
def test_a_limit_is_refused_if_it_is_not_a_number_in_the_valid_range(
    cluster: str, cli, limit: str
) -> None:
    output = cli("set", f"{cluster}/h1/worker-0", limit, code=2)
    assert f"1 and {100 * (os.cpu_count() or 1)} (percent of one core" in output


@pytest.mark.parametrize("name", ["", "..", "a/../b", "/a", "a//b", "a/b/", "A"])
def test_invalid_group_names_are_refused(tree: Hierarchy, name: str) -> None:
    with pytest.raises(GroupError, match="Invalid group name"):
        tree.path(name)


def test_failing_to_join_a_group_is_only_a_warning(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert enter("lab/../worker-0") is False
    output = capsys.readouterr().err
    assert output.count("\n") == 1
    assert "cannot be slowed down" in output


def test_the_backend_is_chosen_according_to_which_cgroup_mounts_are_usable(tmp_path: Path) -> None:
    v1, v2, mounts = tmp_path / "v1", tmp_path / "v2", tmp_path / "mounts"
    v1.mkdir()
    v2.mkdir()
    controllers, processes = v2 / "cgroup.controllers", v2 / "cgroup.procs"
    controllers.write_text("memory pids\n")

    # On a hybrid machine, v1 is chosen because it has the cpu controller.
    mounts.write_text(f"cgroup {v1} cgroup rw,cpu,cpuacct 0 0\ncgroup2 {v2} cgroup2 rw\n")
    assert (hierarchy(mounts).version, hierarchy(mounts).root) == (1, v1)

    # cgroup v2 is chosen only if it has the cpu controller.
    mounts.write_text(f"cgroup x cgroup rw,memory 0 0\ncgroup2 {v2} cgroup2 rw 0 0\n")
    assert hierarchy(mounts).version == 0
    controllers.write_text("cpu memory\n")
    assert (hierarchy(mounts).version, hierarchy(mounts).root) == (2, v2)

    # A mount is ignored if another one hides it.
    mounts.write_text(f"cgroup2 {tmp_path}/hidden cgroup2 rw 0 0\ncgroup2 {v2} cgroup2 rw 0 0\n")
    assert hierarchy(mounts).root == v2

    # In a container, the root group is usable only if it has no processes.
    (v2 / "cgroup.type").write_text("domain\n")
    processes.write_text("1\n17\n")
    assert hierarchy(mounts).version == 0
    processes.write_text("")
    assert hierarchy(mounts).version == 2


def test_the_rehearse_command_removes_the_groups_it_creates(tree: Hierarchy) -> None:
    name = unique_name()
    assert run(tree, "rehearse", name) == ""
    assert not tree.base(name).exists()


@pytest.mark.parametrize("arguments", ["", "remove", "remove {} extra", "exec --group {} --"])
def test_a_usage_error_changes_nothing(tree: Hierarchy, cluster: str, cli, arguments: str) -> None:
    group = f"{cluster}/h1"
    path = tree.create(group)
    assert "python -m cgroups" in cli(*arguments.format(group).split(), code=2)
    assert path.is_dir()


def test_a_process_that_does_not_exist_cannot_join_a_group(tree: Hierarchy, cluster: str) -> None:
    unused_pid = int(Path("/proc/sys/kernel/pid_max").read_text())
    with pytest.raises(GroupError, match="No such process"):
        tree.enter(f"{cluster}/h1", unused_pid)


def test_a_probes_busy_loops_stop_even_if_the_probe_dies(tmp_path: Path) -> None:
    command = [sys.executable, "-c", DYING_PROBE, tmp_path]
    # The loops inherit the output pipes, so this waits for them too.
    subprocess.run(command, cwd=CHECKOUT, capture_output=True, timeout=60, check=True)
    assert list(tmp_path.glob("faultline-lab/h1/*")), "No loop joined the group"
