"""Run the tests in examples/ with pytest, and check that each example shows what it promises.

The PostgreSQL example runs in test_without_root.py.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.runner.large import large
from tests.runner.machine import require_disks, require_root
from tests.support.netns import CHECKOUT, unique_name
from tests.testing.user_pytest import PYTEST_COMMAND

pytestmark = [pytest.mark.cluster, pytest.mark.needs("etcd-server")]
#: A conftest.py for the examples. It saves CPU time by limiting clients to 10 iterations a second,
#: and chaos tests to one short run: a partition, during which an etcd member may leave.
CONFTEST = """
import functools, faultline

chaos = faultline.Cluster.chaos

def short_chaos(self, faults=(), **options):
    schedule = [(1, "partition --isolate {leader} --for 3")]
    if "leave" in faults:
        schedule.append((1.5, "inject leave --host {follower1} --for 0.4"))
    return chaos(self, **options | {"runs": 1, "rate": 10, "schedule": schedule})

faultline.Cluster.chaos = short_chaos
faultline.Cluster.clients = functools.partialmethod(faultline.Cluster.clients, rate=10)
"""
#: An addition to CONFTEST that skips drawing the timeline, which takes over a second for each test.
NO_TIMELINE = """
faultline.Cluster.timeline = lambda self, run: {"html": f"runs/{run}/timeline.html"}
"""


def run_example(example: str, folder: Path, *, timeline: bool = False) -> str:
    """Copy an example to ``folder``, give its cluster a unique name, and return pytest's output."""
    require_root()
    shutil.copytree(CHECKOUT / "examples" / example, folder, dirs_exist_ok=True)
    (folder / "conftest.py").write_text(CONFTEST if timeline else CONFTEST + NO_TIMELINE)
    inventory = folder / f"{example}.toml"
    inventory.write_text(inventory.read_text().replace(f'"{example}"', f'"{unique_name()}"', 1))
    output = subprocess.run(
        PYTEST_COMMAND,
        cwd=folder,
        env=os.environ | {"PYTHONPATH": str(CHECKOUT)},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    ).stdout
    print(output)
    assert "ended unexpectedly" not in output
    assert list(folder.glob("runs/*/history.jsonl"))
    return output


@large
def test_etcd_is_linearizable_even_if_a_member_leaves_and_rejoins(tmp_path):
    assert "= 3 passed in" in run_example("etcd", tmp_path)

    # Raft logs the IDs of the members whenever they change, and a member that rejoins has a new ID.
    (run,) = tmp_path.glob("runs/test_members_can_leave_and_rejoin-*")
    logs = "".join(log.read_text() for log in run.glob("h?-etcd.log"))
    member_ids = " ".join(re.findall(r"voters=\((.*?)\)", logs)).split()
    assert len(set(member_ids)) >= 4


def test_the_kv_example_loses_writes(tmp_path):
    output = run_example("kv", tmp_path)
    assert "= 1 failed" in output
    assert " operations on 'x' are not linearizable\n" in output

    sections = re.findall(r"\n-+ (.+?) -+(?=\n)", output)
    assert sections[:2] == [
        "verdict (times are from the first operation)",
        "faults during the test (times are from the first operation)",
    ]


@large
def test_a_sentinel_failover_loses_writes(tmp_path):
    assert "\ninvalid: 's' lost" in run_example("sentinel", tmp_path)


@large
@pytest.mark.xdist_group("examples-with-variants")
@pytest.mark.parametrize(
    ("example", "unsafe_test", "finding"),
    [
        pytest.param("counter", "test_merging_totals", "'total' ended at ", id="counter"),
        pytest.param("lock", "test_no_update_is_lost[unfenced]", "'list' lost ", id="lock"),
        pytest.param("queue", "test_no_job_is_lost[default]", "'jobs' lost ", id="queue"),
    ],
)
def test_only_the_unsafe_variant_of_an_example_fails(example, unsafe_test, finding, tmp_path):
    output = run_example(example, tmp_path)
    assert f"FAILED test_{example}.py::{unsafe_test}" in output
    assert f"\ninvalid: {finding}" in output
    assert "= 1 failed, 1 passed" in output


@large
@pytest.mark.needs("postgresql")
def test_the_shop_charges_twice_only_without_an_idempotency_key(tmp_path):
    output = run_example("shop", tmp_path)
    assert "FAILED test_shop.py::test_a_retry_charges_once[without_key]" in output
    assert re.search(r"\ninvalid: .*charges.* duplicated", output)
    assert "= 1 failed, 2 passed" in output


@large
@pytest.mark.needs("mariadb-server")
def test_mariadb_loses_an_update_only_at_repeatable_read(tmp_path):
    output = run_example("mariadb", tmp_path)
    assert "FAILED test_mariadb.py::test_no_update_is_lost[repeatable read]" in output
    assert re.search(r"\ninvalid: .*'bucket-\w+-\w+'", output)
    assert "= 1 failed, 1 passed" in output


@large
def test_only_a_power_cut_reveals_a_missing_fsync(tmp_path):
    require_disks()
    output = run_example("fsync", tmp_path, timeline=True)
    assert "FAILED test_fsync.py::test_power_cut_without_fsync" in output
    assert "= 1 failed, 2 passed" in output
    assert re.search(r"\ninvalid: 's' lost .*\n.* s  h1  add 's' 'h1-\d+'\n", output)
    assert "bytes of 'programs/store/log'" in output.partition("faults during the test")[2]
    (timeline,) = tmp_path.glob("runs/test_power_cut_without_fsync-*/timeline.html")
    assert "without power" in timeline.read_text()
    assert timeline.with_suffix(".png").exists()
