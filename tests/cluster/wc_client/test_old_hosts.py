"""Replies from older hosts are converted to today's format."""

from typing import NotRequired, get_origin, get_type_hints

from faultline.cluster.wc_client.old_hosts import upgrade
from wc.protocol.replies import HostState, JobFacts, ListedJob, OriginFacts

ORIGIN = {"total": 3, "applied": 3, "dead": 0, "folded": 0, "settled": True, "retracted": 1}
JOB = {
    "name": "books",
    "created": 1.0,
    "origins": {"h1": ORIGIN},
    "stats": {},
    "digest": "d",
    "published": True,
    "dead": {},
}


def required_keys(record):
    hints = get_type_hints(record, include_extras=True)
    return {key for key, hint in hints.items() if get_origin(hint) is not NotRequired}


def test_an_old_state_gains_every_required_key():
    state = upgrade("state", {"reachable": True, "job": JOB})
    assert state.keys() == required_keys(HostState)
    assert state["reachable"]
    assert state["job"].keys() == required_keys(JobFacts)
    origin = state["job"]["origins"]["h1"]
    assert origin.keys() == required_keys(OriginFacts)
    assert origin["retracted"] == origin["retracted_total"] == 1


def test_an_old_job_list_gains_every_required_key():
    (job,) = upgrade("jobs", {"jobs": [JOB | {"memory": 1, "files": 1, "bytes": 1}]})["jobs"]
    assert job.keys() == required_keys(ListedJob)


def test_an_old_outcome_is_taken_to_be_the_first():
    outcome = upgrade("watch", {"outcome": {"ended": 5.0, "away": ["h2"]}})["outcome"]
    first = outcome["first"]
    assert (first["counted"], first["ended"], first["away"]) == (5.0, 5.0, ["h2"])


def test_the_first_outcome_of_a_restored_job_stays_unknown():
    assert upgrade("watch", {"outcome": {"ended": 5.0, "first": {}}})["outcome"]["first"] == {}
