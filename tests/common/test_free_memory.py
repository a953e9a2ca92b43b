"""Finding out how much memory a process can still use."""

import sys
from pathlib import Path

import pytest

from faultline_common.free_memory import free_memory


@pytest.mark.parametrize(
    ("controller", "limit", "usage", "prefix"),
    [("", "max", "current", ""), ("memory", "limit_in_bytes", "usage_in_bytes", "total_")],
)
def test_free_memory_is_capped_by_the_limit_of_a_parent_cgroup(
    tmp_path: Path, controller, limit, usage, prefix
):
    assert free_memory(tmp_path) == sys.maxsize
    (tmp_path / "proc/self").mkdir(parents=True)
    (tmp_path / "proc/meminfo").write_text("MemAvailable:   8 kB\n")
    (tmp_path / "proc/self/cgroup").write_text(f"1:cpu:/\n0:{controller}:/parent/child\n")
    assert free_memory(tmp_path) == 8192
    # The parent cgroup has 100 unused bytes and 30 bytes of reclaimable page cache.
    parent = tmp_path / "sys/fs/cgroup" / controller / "parent"
    (parent / "child").mkdir(parents=True)
    (parent / f"child/memory.{limit}").write_text("max\n")
    (parent / f"memory.{limit}").write_text("1000\n")
    (parent / f"memory.{usage}").write_text("900\n")
    (parent / "memory.stat").write_text(f"{prefix}active_file 10\n{prefix}inactive_file 20\n")
    assert free_memory(tmp_path) == 130
