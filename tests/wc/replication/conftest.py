from contextlib import closing

import pytest

from tests.wc.support.replicated_job import ReplicatedJob
from tests.wc.support.reused_cluster import make_stepped, module_cluster  # noqa: F401
from wc.replication import side_by_side


@pytest.fixture
def job(stepped, tmp_path):
    """A job that is registered on all three replicas, and has no splits yet."""
    with closing(ReplicatedJob(stepped, tmp_path)) as job:
        yield job


@pytest.fixture(autouse=True)
def _no_wait_for_commits(monkeypatch):
    """Speed up these tests by skipping read repair's wait for commits that are in flight."""
    monkeypatch.setattr(side_by_side, "QUIET_SECONDS", 0)
