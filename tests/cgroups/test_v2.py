"""The cgroup v2 backend, tested against a fake file system that enforces the kernel's rules."""

from __future__ import annotations

from pathlib import Path

import pytest

from cgroups.hierarchy import GroupError
from tests.cgroups.cgroup2 import Cgroup2

GROUP = "lab/h1/worker-0"


def test_groups_are_created_under_the_root_cgroup_if_there_is_no_systemd_unit(
    tmp_path: Path,
) -> None:
    tree = Cgroup2(tmp_path)
    tree.enter(GROUP, 7)
    tree.set_limit(GROUP, 50)
    path = tmp_path / "faultline-lab/h1/worker-0"
    assert tree.path(GROUP) == path
    assert (path / "cpu.max").read_text() == "2000 4000"
    assert (tree.limit(GROUP), tree.pids(GROUP)) == (50, [7])
    for above in (tmp_path, path.parent.parent, path.parent):
        assert (above / "cgroup.subtree_control").read_text() == "cpu"
    tree.set_limit(GROUP, None)
    assert (path / "cpu.max").read_text() == "max 100000"
    assert tree.limit(GROUP) is None
    assert not tree.refused


def test_groups_are_created_inside_the_systemd_unit_if_there_is_one(tmp_path: Path) -> None:
    """Only leaf groups may contain processes, so supervisord is moved to a leaf of its own."""
    tree = Cgroup2(tmp_path)
    unit = tmp_path / "system.slice/faultline-lab.service"
    tree._put(tmp_path / "cgroup.subtree_control", "+cpu")
    tree._mkdir(unit.parent)
    tree._put(unit.parent / "cgroup.subtree_control", "+cpu")
    tree._mkdir(unit)
    for pid in ("100", "101"):
        tree._put(unit / "cgroup.procs", pid)
    before = (unit.parent / "cgroup.subtree_control").read_text()
    for number, pid in ((0, 100), (1, 101)):
        tree.enter(f"lab/h1/worker-{number}", pid)
    tree._put(unit / "supervisord/cgroup.procs", "102")
    tree.set_limit(GROUP, 20)
    assert tree.pids(GROUP) == [100]
    assert (unit / "h1/worker-0/cpu.max").read_text() == "1000 5000"
    assert (unit / "supervisord/cgroup.procs").read_text() == "102"
    assert (unit / "cgroup.procs").read_text() == ""
    assert (unit.parent / "cgroup.subtree_control").read_text() == before
    assert not (tmp_path / "faultline-lab").exists()
    assert not tree.refused


def test_a_units_cgroup_is_repaired_if_it_has_become_threaded(tmp_path: Path) -> None:
    """A group becomes threaded if its cpu controller is enabled while it contains a process.

    The kernel allows this change, but then no group below the unit can contain processes.
    """
    tree = Cgroup2(tmp_path)
    unit = tmp_path / "system.slice/faultline-lab.service"
    tree._put(tmp_path / "cgroup.subtree_control", "+cpu")
    tree._mkdir(unit.parent)
    tree._put(unit.parent / "cgroup.subtree_control", "+cpu")
    tree._mkdir(unit)
    tree._put(unit / "cgroup.procs", "100")
    tree._put(unit / "cgroup.subtree_control", "+cpu")
    tree.enter(GROUP, 100)
    assert tree.pids(GROUP) == [100]
    assert (unit / "cgroup.procs").read_text() == ""
    assert (unit / "cgroup.subtree_control").read_text() == "cpu"
    assert not tree.refused


def test_a_hosts_groups_are_removed_from_the_leaves_up(tmp_path: Path) -> None:
    tree = Cgroup2(tmp_path)
    for number in range(2):
        tree.create(f"lab/h1/worker-{number}")
    tree.create("other/h1/worker-0")
    removed = [str(path.relative_to(tmp_path / "faultline-lab")) for path in tree.remove("lab/h1")]
    assert removed == ["h1/worker-0", "h1/worker-1", "h1", "."]
    assert (tmp_path / "faultline-other/h1/worker-0").is_dir()
    assert not tree.refused


def test_a_missing_cpu_controller_is_reported(tmp_path: Path) -> None:
    tree = Cgroup2(tmp_path, controllers="memory")
    with pytest.raises(GroupError, match=r"Cannot write '\+cpu' to .*subtree_control"):
        tree.set_limit(GROUP, 50)


def test_a_group_name_is_escaped_only_if_it_can_clash_with_a_control_file(tmp_path: Path) -> None:
    """`tasks` is not a control file in cgroup v2, so it is not escaped.

    An older version of faultline may have set a limit under the unescaped name.
    """
    tree = Cgroup2(tmp_path)
    tree.set_limit("lab/tasks/cpu.max", 50)
    assert (tmp_path / "faultline-lab/tasks/_cpu.max/cpu.max").read_text() == "2000 4000"
