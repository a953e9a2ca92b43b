"""The cgroup v2 backend, tested against a fake file system that enforces the kernel's rules."""

from __future__ import annotations

import errno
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
    """`tasks` is not a control file in cgroup v2, so it is not escaped."""
    tree = Cgroup2(tmp_path)
    tree.set_limit("lab/tasks/cpu.max", 50)
    assert (tmp_path / "faultline-lab/tasks/_cpu.max/cpu.max").read_text() == "2000 4000"


def test_a_group_that_does_not_exist_has_no_limit_and_no_processes(tmp_path: Path) -> None:
    tree = Cgroup2(tmp_path)
    assert tree.limit(GROUP) is None
    assert tree.pids(GROUP) == []
    assert not tree.base("lab").exists()


def test_a_weight_is_relative_to_the_kernels_default_of_100(tmp_path: Path) -> None:
    tree = Cgroup2(tmp_path)
    tree.set_weight(GROUP, 20)
    assert (tree.path(GROUP) / "cpu.weight").read_text() == "20"


@pytest.mark.parametrize("denied", ["h1", "h1/worker-0/cpu.max"])
def test_the_error_names_the_path_that_the_kernel_denied(tmp_path: Path, denied: str) -> None:
    tree = Cgroup2(tmp_path)
    tree.fail_once(tree.base("lab") / denied, errno.EACCES)
    with pytest.raises(GroupError, match=f"{denied}: Permission denied"):
        tree.set_limit(GROUP, 50)


def test_a_group_that_cannot_be_removed_is_reported(tmp_path: Path) -> None:
    tree = Cgroup2(tmp_path)
    tree.fail_once(tree.create(GROUP), errno.EROFS)
    with pytest.raises(GroupError, match="worker-0: Read-only file system"):
        tree.remove("lab/h1")


def test_the_clusters_group_stays_if_another_host_has_just_started_to_use_it(
    tmp_path: Path,
) -> None:
    tree = Cgroup2(tmp_path)
    host = tree.create("lab/h1")
    tree.fail_once(tree.base("lab"), errno.EBUSY)
    assert tree.remove("lab/h1") == [host]
    assert tree.base("lab").is_dir()
