"""A cgroup that limits CPU time and memory as a container does, with cgroup v1 or v2."""

from contextlib import contextmanager
from pathlib import Path

from tests.support.netns import unique_name

MOUNT = Path("/sys/fs/cgroup")
PERIOD_US = 100_000
#: The group's CPU weight relative to the default, so that it gets its quota on a busy machine too.
WEIGHT = 100
#: Joins the groups whose directories come before "--", and runs the remaining arguments.
JOIN = 'while [ "$1" != -- ]; do echo $$ >"$1/cgroup.procs"; shift; done; shift; exec "$@"'


@contextmanager
def limited_group(cores, memory_bytes):
    """Create a group without swap, and yield a prefix that runs a command in it."""
    name = f"faultline-{unique_name()}"  # scripts/test removes such groups if we are killed
    is_v2 = (MOUNT / "cgroup.controllers").exists()
    describe_groups = _v2_groups if is_v2 else _v1_groups
    groups = describe_groups(name, round(cores * PERIOD_US), memory_bytes)

    try:
        for group, settings in groups.items():
            group.mkdir()
            for file, value in settings.items():
                # Only a kernel that accounts for swap has a file that limits it.
                if file != "memory.swap.max" or (group / file).exists():
                    (group / file).write_text(str(value))
        yield ("sh", "-ec", JOIN, "sh", *groups, "--")
    finally:
        for group in groups:
            if group.exists():
                group.rmdir()


def _v2_groups(name, quota_us, memory_bytes):
    # Only the root group may have both processes and limited children.
    (MOUNT / "cgroup.subtree_control").write_text("+cpu +memory")
    settings = {
        "cpu.max": f"{quota_us} {PERIOD_US}",
        "cpu.weight": 100 * WEIGHT,
        "memory.max": memory_bytes,
        "memory.swap.max": 0,
    }
    return {MOUNT / name: settings}


def _v1_groups(name, quota_us, memory_bytes):
    cpu = {
        "cpu.cfs_period_us": PERIOD_US,
        "cpu.cfs_quota_us": quota_us,
        "cpu.shares": 1024 * WEIGHT,
    }
    memory = {"memory.limit_in_bytes": memory_bytes, "memory.swappiness": 0}
    return {_own_v1_group("cpu") / name: cpu, _own_v1_group("memory") / name: memory}


def _own_v1_group(controller):
    """Return the directory of our own group, so that its limits apply to the new group too."""
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if controller in controllers.split(","):
            return MOUNT / controller / path.lstrip("/")
    raise AssertionError(f"This machine has no {controller} controller.")
