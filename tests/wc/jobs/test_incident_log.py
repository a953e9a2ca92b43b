"""A job's incidents add up across the wipes and rollbacks of its Redis."""

from wc.jobs.incident_log import IncidentLog, totals
from wc.jobs.job_folder import JobFolder


def test_incidents_before_and_after_a_rollback_are_added_up(tmp_path):
    folder = JobFolder(tmp_path)
    seen = []
    for takeovers_in_redis in (0, 3, 1, 2, 0, 4):
        stats = {"takeovers": takeovers_in_redis}
        before_the_driver_notices = totals(folder, stats)
        IncidentLog(folder).update(stats)
        assert totals(folder, stats) == before_the_driver_notices
        seen.append(before_the_driver_notices["takeovers"])
    assert seen == [0, 3, 3, 4, 4, 8]
