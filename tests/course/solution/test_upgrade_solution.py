"""A cluster that runs a solution keeps its counts through an upgrade."""

import pytest

from tests.course.grader.planted import NO_PANDAS, copy_with_edits
from tests.end_to_end.old_versions import old_version
from tests.runner.large import large
from tests.support.netns import CHECKOUT, netns_cluster

pytestmark = pytest.mark.cluster


@large
def test_a_solutions_job_can_be_verified_after_an_upgrade(tweets, tmp_path):
    folder = copy_with_edits(CHECKOUT / "labs/lab5/reference", tmp_path / "solution", NO_PANDAS)
    solution = {"lab": 5, "pip": ["redis==4.6.0"]}
    with (
        netns_cluster(folder, solution=solution, workers={"per_host": 1}) as new,
        old_version(new, tmp_path) as old,
    ):
        old.fab("provision")
        old.fab("start-job", "--input", tweets, "--name", "old")

        new.fab("provision")
        assert new.call("verify", "--job", "old")["verdict"] == "valid"

        new.fab("start-job", "--input", tweets, "--name", "new")
        assert new.call("verify", "--job", "new")["verdict"] == "valid"
