"""A container's limits are read from its cgroups, whichever way they are mounted."""

import os

import pytest

from cgroups import own_limits

MEGABYTES_768 = 768 << 20
V1_LIMITS = {
    "cpu/cpu.cfs_quota_us": "50000",
    "cpu/cpu.cfs_period_us": "100000",
    "memory/memory.limit_in_bytes": MEGABYTES_768,
    "memory/memory.oom_control": "oom_kill_disable 0\nunder_oom 0\noom_kill 3",
}
V2_LIMITS = {
    "cpu.max": "50000 100000",
    "memory.max": MEGABYTES_768,
    "memory.events": "low 0\noom 1\noom_kill 3\noom_group_kill 0",
}
V2_MOUNT = "30 20 0:26 / {root} rw shared:4 - cgroup2 cgroup2 rw"


@pytest.fixture
def imitate(tmp_path, monkeypatch):
    """A function that sets up the files of /proc/self, and those of the cgroups."""

    def imitate(groups, mounts, limits):
        files = {"cgroup": groups, "mountinfo": mounts.format(root=tmp_path), **limits}
        for name, content in files.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(f"{content}\n")

    monkeypatch.setattr(own_limits, "PROCESS", tmp_path)
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(64)))
    return imitate


@pytest.mark.parametrize(
    ("groups", "mounts", "limits"),
    [
        ("0::/", V2_MOUNT, V2_LIMITS),
        ("0::/task/job", V2_MOUNT, {**V2_LIMITS, "task/job/cpu.max": "400000 100000"}),
        (
            "4:memory:/docker/1f\n3:cpu,cpuacct:/docker/1f\n0::/",
            "31 20 0:27 /docker/1f {root}/cpu ro - cgroup cgroup rw,cpu,cpuacct\n"
            "32 20 0:28 /docker/1f {root}/memory ro master:9 - cgroup cgroup rw,memory",
            V1_LIMITS,
        ),
    ],
    ids=["v2", "v2-limited-by-a-parent", "v1"],
)
def test_the_limits_of_a_container_are_found(imitate, groups, mounts, limits):
    imitate(groups, mounts, limits)

    assert own_limits.cores() == 0.5
    assert own_limits.memory() == MEGABYTES_768
    assert own_limits.out_of_memory_kills() == 3


def test_the_whole_machine_is_available_if_there_are_no_limits(imitate):
    imitate("0::/", V2_MOUNT, {"cpu.max": "max 100000", "memory.max": "max"})

    assert own_limits.cores() == 64
    assert own_limits.memory() == os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    assert own_limits.out_of_memory_kills() == 0
