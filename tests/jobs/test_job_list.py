"""Deciding whether a job can be cancelled."""

from faultline.jobs.state.job_list import Listing, require_state


def test_a_job_that_no_replica_lists_yet_can_be_cancelled() -> None:
    require_state(Listing([], {}, {}), "new", running=True)
