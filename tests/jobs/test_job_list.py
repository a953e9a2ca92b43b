"""Deciding whether a job can be cancelled."""

from faultline.jobs.state.job_list import Listing, require_state


def test_a_job_can_be_cancelled_before_any_replica_lists_it() -> None:
    require_state(Listing([], {}, {}), "new", running=True)
