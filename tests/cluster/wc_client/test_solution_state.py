"""A driver's replies become the same records as those of faultline's own hosts."""

from faultline.cluster.wc_client.solution_state import decode
from wc.protocol.replies import JobFacts, OriginFacts, blank_state

#: A driver's report on a job, as it stands before the driver reads the replica's counts.
JOB = {
    "name": "job-1a2b",
    "created": 1.0,
    "digest": "",
    "published": True,
    "origins": {"h1": {"total": 3, "applied": 0}},
    "stream": None,
    "solution": {"added": 3, "acknowledged": 0},
}


def test_a_job_has_every_key_that_the_commands_may_read():
    job = decode({"reachable": True, "job": JOB})["job"]

    optional = {"repairs", "copies", "dots", "earlier_dots", "counts", "other_rules"}
    assert job.keys() == JobFacts.__annotations__.keys() - optional
    assert job["origins"]["h1"].keys() == OriginFacts.__annotations__.keys()


def test_a_driver_that_is_not_running_leaves_only_its_error():
    state = decode({"error": "The driver is not running."})
    assert state == blank_state() | {"error": "The driver is not running.", "problems": {}}


def test_a_replica_whose_counts_cannot_be_read_keeps_its_job_but_has_no_files():
    state = decode({"reachable": True, "job": JOB, "error": "mrds.py, line 3: KeyError"})

    assert state["reachable"]
    assert state["job"]["origins"]["h1"]["total"] == 3
    assert "dots" not in state["job"]
