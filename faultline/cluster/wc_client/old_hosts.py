"""Talk to hosts that run an older version of faultline.

The word count's replies pass through this module, as does the state in an agent's snapshot, so the
rest of the controller only deals with today's formats. If a host does not know a command or an
option, the request fails with a HostError that tells the user to run `fab provision`.
"""

from __future__ import annotations

from copy import deepcopy
from typing import Any

from wc.protocol.replies import blank_state
from wc.requests.word_count_request import WordCountRequest

#: A reply, or a record inside one, that may still lack some of the keys that its type requires.
RawRecord = dict[str, Any]

#: Defaults for the keys that old hosts leave out of their replies, by command.
REPLY_DEFAULTS: dict[str, RawRecord] = {
    "state": dict(blank_state()),
    "top": {"digest": None},
    "work": {"recorded": None},
    "plan": {"findings": {}},
    "end-stream": {"had_ended": False},
    "export": {"without_deltas": [], "partial": []},
    "repair": {
        "newer": 0,
        "lost": 0,
        "uncounted": 0,
        "refused": {},
        "copies": [],
        "disputed": [],
        "disputed_bases": [],
        "before": {},
        "after": {},
        "dots_before": {},
        "dots_after": {},
        "expected": {},
    },
}

# Defaults for the records inside replies: OriginFacts, a job's outcome, and JobFacts.
NO_LOSSES = {"recounted": 0, "copied": 0}
ORIGIN_DEFAULTS = {"revision": 0, "retracted": 0, "retracted_unapplied": 0, "digest": ""}
OUTCOME_DEFAULTS = {"revision": 0, "published": None, "losses": NO_LOSSES}
JOB_DEFAULTS = {
    "outcome": None,
    "has_ever_ended": False,
    "manual_repair": False,
    "shared": False,
    "stream": None,
    "extent": None,
    "troubles": {},
    "losses": NO_LOSSES,
    "saved": None,
}


def versions_of[T](request: WordCountRequest[T]) -> list[WordCountRequest[T]]:
    """Return the forms of a request to try, in order, until the host understands one."""
    return [request]


def upgrade(command: str, reply: RawRecord) -> Any:
    """Add the keys that an old host leaves out of its reply to a command."""
    if command == "top" and "repair" in reply:
        reply["repair"] = upgrade("repair", reply["repair"])
    elif command == "repair":
        reply = _upgrade_repair(reply)
    elif command == "state" and reply["job"]:
        reply["job"] = _upgrade_job(reply["job"])
    elif command == "jobs":
        reply["jobs"] = [_upgrade_job(job) for job in reply["jobs"]]
    elif command == "watch" and "outcome" in reply:
        reply["outcome"] = _upgrade_outcome(reply["outcome"])

    return _with_defaults(reply, REPLY_DEFAULTS.get(command, {}))


def _upgrade_repair(reply: RawRecord) -> RawRecord:
    for sides in [*reply.get("before", {}).values(), *reply.get("after", {}).values()]:
        for side in sides.values():
            side.setdefault("lost", 0)
    return {"unread": dict.fromkeys(reply["unreachable"], "no answer")} | reply


def _upgrade_job(job: RawRecord) -> RawRecord:
    job = _with_defaults(job, JOB_DEFAULTS)
    if job["outcome"]:
        job["outcome"] = _upgrade_outcome(job["outcome"])
    job["origins"] = {name: _upgrade_origin(origin) for name, origin in job["origins"].items()}
    return job


def _upgrade_origin(origin: RawRecord) -> RawRecord:
    defaults = ORIGIN_DEFAULTS | {"retracted_total": origin.get("retracted", 0)}
    return defaults | origin


def _upgrade_outcome(outcome: RawRecord) -> RawRecord:
    """Upgrade an outcome. Even an upgraded host sends old ones, for jobs that finished earlier."""
    outcome = _with_defaults(outcome, OUTCOME_DEFAULTS | {"counted": outcome["ended"]})

    # Old drivers only kept the latest completion, so it has to stand in for the first.
    first_completion = outcome.get("first", outcome)
    if first_completion:  # it is empty if the job was restored
        first_completion = {"counted": first_completion["ended"]} | first_completion
    return outcome | {"first": first_completion}


def _with_defaults(record: RawRecord, defaults: RawRecord) -> RawRecord:
    """Return a copy of a record, with the defaults for any missing keys added at the end."""
    missing = {key: deepcopy(value) for key, value in defaults.items() if key not in record}
    return record | missing
