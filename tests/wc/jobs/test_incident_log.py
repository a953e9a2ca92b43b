"""A job's incidents add up across the wipes and rollbacks of its Redis, and replaced hosts."""

import msgspec
import pytest

from faultline.cluster.jobs.progress.job_progress import from_drivers
from faultline.cluster.jobs.progress.job_queries import job_state
from faultline.cluster.observe.job_details import job_details
from faultline.cluster.wc_client.split_rows import SplitRows
from tests.wc.support.sample_job import submit_job
from wc.jobs import repair_logs
from wc.jobs.incident_log import IncidentLog, merge, totals
from wc.jobs.job_folder import JobFolder
from wc.protocol.host_state import HostState
from wc.protocol.job_progress import HostProgress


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


def test_new_incidents_add_to_those_of_a_replaced_host(tmp_path):
    folder = JobFolder(tmp_path)
    copies = [{"h1/stats/takeovers": 3, "h1/losses/copied": 2}, {"h1/stats/takeovers": 1}]
    assert merge(folder, "h1", {}, copies) == copies[0]

    repair_logs.note_losses(tmp_path, "driver", copied=1)
    merged = merge(folder, "h1", {"takeovers": 1}, copies)
    assert merged == {"h1/stats/takeovers": 4, "h1/losses/copied": 3}


def details_from(job, *hosts):
    """Return the job as `fab status` reports it if only these hosts are in the cluster."""
    states = {
        host: msgspec.convert(job.ask(host, "state"), HostState, str_keys=True) for host in hosts
    }
    return job_details(job_state(job.name, states), SplitRows())


@pytest.mark.cluster
def test_a_finished_job_keeps_its_statistics_when_a_host_is_replaced(stepped):
    job = submit_job(stepped, files=1)
    job.enqueue()
    slow, fast = stepped.worker("h1"), stepped.worker("h2")
    slow.count()
    stepped.clock.advance(stepped.options["lease_seconds"])
    fast.drain()
    slow.commit()
    repair_logs.note_losses(job.folder("h1").path, "driver", recounted=5)
    job.wait_and_verify()

    def statistics(*hosts):
        details = details_from(job, *hosts)
        stats = details["stats"]
        return stats.get("takeovers"), stats.get("duplicates"), details["losses"]["recounted"]

    assert statistics("h1", "h2", "h3") == (1, 1, 5)
    assert statistics("h2", "h3") == (1, 1, 5)

    stepped.replace_host("h1")
    stepped.driver("h1")
    (outcome,) = job.wait_and_verify("h1")
    assert statistics("h1", "h2", "h3") == (1, 1, 5)
    summary = from_drivers(job.spec, {"h1": HostProgress(phase="done", outcome=outcome)})
    assert summary.stats["takeovers"] == 1


@pytest.mark.cluster
def test_a_running_job_keeps_the_takeovers_of_a_host_that_is_lost(stepped):
    job = submit_job(stepped, files=1)
    first_driver, *_ = job.enqueue()
    slow, fast = stepped.worker("h1"), stepped.worker("h2")
    slow.count()
    stepped.clock.advance(stepped.options["lease_seconds"])
    fast.claim()
    first_driver.turn()
    details = details_from(job, "h1", "h2", "h3")
    assert (details["stats"]["takeovers"], details["ended"]) == (1, False)

    stepped.replace_host("h1")
    assert details_from(job, "h2", "h3")["stats"]["takeovers"] == 1
    stepped.driver("h1")
    stepped.worker("h3")
    job.wait_and_verify()
    assert details_from(job, "h1", "h2", "h3")["stats"]["takeovers"] == 1


@pytest.mark.cluster
def test_the_figures_of_a_removed_or_replaced_host_are_reported_as_missing(stepped):
    job = submit_job(stepped)
    job.start()
    job.wait_and_verify()
    assert details_from(job, "h1", "h2", "h3")["missing_figures"] == []
    assert details_from(job, "h1", "h2")["missing_figures"] == ["h3"]

    stepped.replace_host("h3")
    assert details_from(job, "h1", "h2", "h3")["missing_figures"] == ["h3"]
    stepped.driver("h3")
    job.wait_and_verify()
    assert details_from(job, "h1", "h2", "h3")["missing_figures"] == ["h3"]

    job.revise()
    job.wait_and_verify()
    assert details_from(job, "h1", "h2", "h3")["missing_figures"] == ["h3"]
