"""Deciding whether a job can be cancelled."""

import pytest

from faultline.cluster.jobs.list_and_delete import JobError, Listing, require_ended, require_running


def test_a_job_can_be_cancelled_but_not_deleted_while_it_is_still_starting() -> None:
    require_running(Listing([], {}, {}), "new")
    with pytest.raises(JobError, match="still starting"):
        require_ended(Listing([], {}, {}), "new")
