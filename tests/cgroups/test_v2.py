"""The cgroup v2 backend, tested against a fake file system that enforces the kernel's rules."""

from __future__ import annotations

from pathlib import Path

import pytest

from cgroups import delegation
from cgroups.hierarchy import GroupError
from tests.cgroups.cgroup2 import Cgroup2

GROUP = "lab/h1/worker-0"


@pytest.fixture(autouse=True)
def _without_systemd(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(delegation, "BOOTED", tmp_path / "no-systemd")


def test_groups_are_created_under_the_root_cgroup_without_systemd(tmp_path: Path) -> None:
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
