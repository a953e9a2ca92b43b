"""Deciding whether a job can be cancelled."""

import pytest

from faultline.jobs.state.job_list import JobError, Listing, require_state


def test_a_job_can_be_cancelled_but_not_deleted_before_any_replica_lists_it() -> None:
    require_state(Listing([], {}, {}), "new", running=True)
    with pytest.raises(JobError, match="still starting"):
        require_state(Listing([], {}, {}), "new", running=False)
