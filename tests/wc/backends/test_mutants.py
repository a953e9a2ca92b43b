"""Random histories must catch the deliberate bugs in tests/wc/support/mutants.py.

CI tests a fifth of the bugs, and the nightly run tests the rest. If you change how histories are
generated, set FAULTLINE_LARGE=1 to test them all.
"""

from __future__ import annotations

import pytest

from tests.runner.large import each
from tests.wc.support import mutants
from tests.wc.support.histories import Histories
from tests.wc.support.lockstep import Lockstep
from tests.wc.support.machine import run

pytestmark = pytest.mark.cluster

#: The maximum number of histories to try for each bug. Most bugs are caught within ten.
MAX_RUNS = 60


def assert_caught(servers, folder):
    with pytest.raises(AssertionError):
        run(lambda: Histories(Lockstep(servers, folder)), MAX_RUNS, seed=1, shrink=False)


@pytest.mark.parametrize("bug", each(5, mutants.LUA), ids=lambda bug: bug.name)
def test_random_histories_catch_a_deliberate_lua_bug(cluster, tmp_path, bug):
    for node in cluster.nodes:
        cluster.client(node.name).function_load(bug.source(), replace=True)
    assert_caught(cluster, tmp_path)


@pytest.mark.parametrize("bug", each(5, mutants.PYTHON), ids=lambda bug: bug.name)
def test_random_histories_catch_a_deliberate_python_bug(cluster, tmp_path, bug, monkeypatch):
    bug.plant(monkeypatch)
    assert_caught(cluster, tmp_path)
