"""Groups under systemd. CI may have neither systemd nor cgroup v2, so both are faked."""

from __future__ import annotations

import errno
import shutil
import subprocess
from pathlib import Path

import pytest

from cgroups import delegation, scopes
from cgroups.hierarchy import GroupError
from tests.cgroups.cgroup2 import Cgroup2

GROUP = "lab/h1/worker-0"
SERVICE, TRANSIENT = "faultline-lab.service", "faultline-lab.groups.service"
MAIN_PID = "100"


class Systemd:
    """Answers `systemctl` and `systemd-run`, and keeps the cgroups of its units in `tree`."""

    def __init__(self, tree: Cgroup2) -> None:
        self.tree = tree
        self.units: dict[str, Path] = {}
        #: If set, another process starts or stops each transient unit just before we do.
        self.loses_races = False
        #: If set, requests to start or stop a unit fail.
        self.denies_changes = False
        #: The states that a unit reports before it is active, one for each query.
        self.starting_states: list[str] = []

    def start(self, name: str, slice_name: str = "system.slice") -> Path:
        cgroup = self.tree.root / slice_name / name
        self.tree._put(self.tree.root / "cgroup.subtree_control", "+cpu")
        self.tree._mkdir(cgroup.parent)
        self.tree._put(cgroup.parent / "cgroup.subtree_control", "+cpu")
        self.tree._mkdir(cgroup)
        self.tree._put(cgroup / "cgroup.procs", MAIN_PID)
        self.units[name] = cgroup
        return cgroup

    def stop(self, name: str) -> None:
        shutil.rmtree(self.units.pop(name))

    def run(self, command: tuple[str, ...], **_options: object) -> subprocess.CompletedProcess[str]:
        code, output = 0, ""
        match command:
            case ("systemctl", "show", _properties, *names):
                output = "\n".join(map(self._describe, names))
            case _ if self.denies_changes:
                return subprocess.CompletedProcess(command, 1, "", "Access denied")
            case ("systemctl", "stop", name):
                self.stop(name)
                code = 5 if self.loses_races else 0
            case ("systemd-run", unit, *options):
                assert "--property=Delegate=cpu" in options
                self.start(unit.removeprefix("--unit="))
                code = 1 if self.loses_races else 0
        return subprocess.CompletedProcess(command, code, output, "")

    def _describe(self, name: str) -> str:
        if name not in self.units:
            return f"ControlGroup=\nId={name}\nActiveState=inactive\nJob=\n"
        cgroup = self.units[name].relative_to(self.tree.root)
        if self.starting_states:
            state = self.starting_states.pop(0)
            return f"ControlGroup=/{cgroup}\nId={name}\nActiveState={state}\nJob=7\n"
        return f"ControlGroup=/{cgroup}\nId={name}\nActiveState=active\nJob=\n"


@pytest.fixture
def tree(tmp_path: Path) -> Cgroup2:
    return Cgroup2(tmp_path)


@pytest.fixture
def systemd(tree: Cgroup2, monkeypatch: pytest.MonkeyPatch) -> Systemd:
    systemd = Systemd(tree)
    monkeypatch.setattr(delegation, "BOOTED", tree.root)
    monkeypatch.setattr(delegation, "POLL_SECONDS", 0)
    monkeypatch.setattr(scopes, "shares_pids_with_systemd", lambda: True)
    monkeypatch.setattr(subprocess, "run", systemd.run)
    return systemd


def groups_under_root(tree: Cgroup2) -> list[str]:
    return sorted(path.name for path in tree.root.iterdir() if path.is_dir())


@pytest.mark.parametrize("slice_name", ["system.slice", "batch.slice"])
def test_groups_are_created_inside_the_hosts_service_in_whichever_slice_it_is(
    tree: Cgroup2, systemd: Systemd, slice_name: str
) -> None:
    """Only leaf groups may contain processes, so supervisord is moved to a leaf of its own."""
    unit = systemd.start(SERVICE, slice_name)
    tree._put(unit / "cgroup.procs", "101")
    tree.enter(GROUP, 101)
    tree.set_limit(GROUP, 20)
    assert tree.pids(GROUP) == [101]
    assert (unit / "h1/worker-0/cpu.max").read_text() == "1000 5000"
    assert (unit / "supervisord/cgroup.procs").read_text() == MAIN_PID
    assert groups_under_root(tree) == [slice_name]
    assert list(systemd.units) == [SERVICE]
    assert not tree.refused


def test_groups_follow_a_service_that_restarts_in_another_slice(
    tree: Cgroup2, systemd: Systemd
) -> None:
    systemd.start(SERVICE)
    tree.create(GROUP)
    systemd.stop(SERVICE)
    unit = systemd.start(SERVICE, "batch.slice")
    assert tree.create(GROUP) == unit / "h1/worker-0"


def test_a_units_cgroup_is_repaired_if_it_has_become_threaded(
    tree: Cgroup2, systemd: Systemd
) -> None:
    """A group becomes threaded if its cpu controller is enabled while it contains a process.

    The kernel allows this change, but then no group below the unit can contain processes.
    """
    unit = systemd.start(SERVICE)
    tree._put(unit / "cgroup.subtree_control", "+cpu")
    tree.enter(GROUP, 100)
    assert tree.pids(GROUP) == [100]
    assert (unit / "cgroup.procs").read_text() == ""
    assert (unit / "cgroup.subtree_control").read_text() == "cpu"
    assert not tree.refused


@pytest.mark.parametrize("loses_races", [False, True])
def test_local_hosts_share_a_transient_unit_until_the_last_one_is_removed(
    tree: Cgroup2, systemd: Systemd, loses_races: bool
) -> None:
    systemd.loses_races = loses_races
    tree.set_limit(GROUP, 50)
    tree.create("lab/h2/worker-0")
    assert tree.path(GROUP) == systemd.units[TRANSIENT] / "h1/worker-0"
    assert groups_under_root(tree) == ["system.slice"]

    tree.remove("lab/h2")
    assert tree.limit(GROUP) == 50
    tree.remove("lab/h1")
    assert not systemd.units
    assert not tree.refused


def test_removing_a_whole_cluster_stops_its_transient_unit_but_not_its_service(
    tree: Cgroup2, systemd: Systemd
) -> None:
    systemd.start(SERVICE)
    for cluster in ("lab", "trial"):
        group = tree.create(f"{cluster}/h1")
        assert group in tree.remove(cluster)
    assert list(systemd.units) == [SERVICE]
    assert not tree.refused


def test_healing_a_limit_after_its_service_has_stopped_creates_nothing(
    tree: Cgroup2, systemd: Systemd
) -> None:
    systemd.start(SERVICE)
    tree.set_limit(GROUP, 50)
    systemd.stop(SERVICE)
    tree.set_limit(GROUP, None)
    assert not systemd.units
    assert groups_under_root(tree) == ["system.slice"]


@pytest.mark.usefixtures("systemd")
def test_nothing_is_created_if_systemd_does_not_answer(
    tree: Cgroup2, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(delegation, "RECONNECT_SECONDS", 0)
    refusal = subprocess.CompletedProcess((), 1, "", "Failed to connect to bus")
    monkeypatch.setattr(subprocess, "run", lambda *_, **__: refusal)
    with pytest.raises(GroupError, match="Failed to connect to bus"):
        tree.create(GROUP)
    assert not groups_under_root(tree)


def test_a_missing_systemctl_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(delegation, "RECONNECT_SECONDS", 0)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(GroupError, match=r"systemctl failed.*No such file"):
        delegation.find("lab")


def test_nothing_is_created_if_systemd_refuses_to_start_the_unit(
    tree: Cgroup2, systemd: Systemd
) -> None:
    systemd.denies_changes = True
    with pytest.raises(GroupError, match="Access denied"):
        tree.create(GROUP)
    assert not groups_under_root(tree)


def test_removal_fails_if_systemd_refuses_to_stop_the_unit(tree: Cgroup2, systemd: Systemd) -> None:
    tree.create(GROUP)
    systemd.denies_changes = True
    with pytest.raises(GroupError, match="Access denied"):
        tree.remove("lab")


def test_groups_wait_for_a_unit_that_another_process_is_starting(
    tree: Cgroup2, systemd: Systemd
) -> None:
    systemd.loses_races = True
    systemd.starting_states = ["inactive", "activating", "activating"]
    assert tree.create(GROUP) == systemd.units[TRANSIENT] / "h1/worker-0"
    assert not systemd.starting_states


def test_no_groups_are_created_in_a_unit_that_does_not_start_in_time(
    tree: Cgroup2, systemd: Systemd, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(delegation, "ANSWER_SECONDS", 0)
    systemd.loses_races = True
    systemd.starting_states = ["activating"]
    with pytest.raises(GroupError, match="systemd-run failed"):
        tree.create(GROUP)
    assert not (systemd.units[TRANSIENT] / "h1").exists()


def test_a_limit_for_the_whole_cluster_is_set_on_its_unit(tree: Cgroup2, systemd: Systemd) -> None:
    unit = systemd.start(SERVICE)
    tree.set_limit("lab", 50)
    assert (unit / "cpu.max").read_text() == "2000 4000"


@pytest.mark.parametrize(
    ("file", "number"),
    [
        pytest.param("supervisord/cgroup.procs", errno.ESRCH, id="a process exits"),
        pytest.param("cgroup.subtree_control", errno.EBUSY, id="a process joins"),
    ],
)
def test_a_limit_is_set_even_if_the_units_processes_change_meanwhile(
    tree: Cgroup2, systemd: Systemd, file: str, number: int
) -> None:
    unit = systemd.start(SERVICE)
    tree.fail_once(unit / file, number)
    tree.set_limit(GROUP, 50)
    assert len(tree.refused) == 1
    assert tree.limit(GROUP) == 50


def test_an_error_names_the_leaf_that_cannot_be_created(tree: Cgroup2, systemd: Systemd) -> None:
    leaf = systemd.start(SERVICE) / "supervisord"
    tree.fail_once(leaf, errno.EACCES)
    with pytest.raises(GroupError) as caught:
        tree.create(GROUP)
    assert str(caught.value) == f"Cannot create {leaf}: Permission denied"


def test_a_unit_does_not_become_threaded_if_its_process_cannot_be_moved(
    tree: Cgroup2, systemd: Systemd
) -> None:
    unit = systemd.start(SERVICE)
    tree.fail_once(unit / "supervisord/cgroup.procs", errno.EACCES)
    with pytest.raises(GroupError, match=f"Cannot move process {MAIN_PID} .*Permission denied"):
        tree.create(GROUP)
    assert (unit / "cgroup.subtree_control").read_text() == ""
