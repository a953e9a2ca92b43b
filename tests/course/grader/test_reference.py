"""The reference solution recovers when Redis loses data."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.course.grader.planted import REFERENCE
from tests.runner.machine import require_root

pytestmark = pytest.mark.cluster


def test_the_reference_solution_enqueues_files_again_if_redis_loses_them(tmp_path: Path) -> None:
    require_root()
    client = """
from mrds import IN, MyRedis

rds = MyRedis()
rds.add_file("a")
rds.rds.flushall()  # as if Redis had restarted from an older checkpoint
rds.add_file("b")
rds.is_pending()
print(rds.rds.xlen(IN))
"""
    host = f'ip link set lo up; redis-server --dir {tmp_path} >&2 & "$@"'
    command = ["unshare", "--net", "--pid", "--fork", "--kill-child", "sh", "-c", host, "sh"]
    command += [sys.executable, "-c", client]
    done = subprocess.run(command, cwd=REFERENCE, capture_output=True, text=True, check=False)
    assert done.stdout == "2\n", done.stderr
