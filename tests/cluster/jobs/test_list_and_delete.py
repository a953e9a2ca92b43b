"""Deciding whether a job can be cancelled."""

import pytest

from faultline.cluster.jobs.list_and_delete import JobError, Listing, require_state


def test_a_job_can_be_cancelled_but_not_deleted_while_it_is_still_starting() -> None:
    require_state(Listing([], {}, {}), "new", running=True)
    with pytest.raises(JobError, match="still starting"):
        require_state(Listing([], {}, {}), "new", running=False)
