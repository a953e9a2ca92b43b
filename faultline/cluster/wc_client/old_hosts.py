"""Talk to hosts that run an older version of faultline.

The word count's replies pass through this module, as does the state in an agent's snapshot, so the
rest of the controller only deals with today's formats. If a host does not know a command or an
option, the request fails with a HostError that tells the user to run `fab provision`.
"""

from __future__ import annotations

import re
from copy import deepcopy
from typing import Any

from wc.protocol.replies import blank_state
from wc.requests.word_count_request import WordCountRequest

#: Defaults for the keys that old hosts leave out of their replies, by command.
ADDED_KEYS: dict[str, dict[str, Any]] = {
    "state": dict(blank_state()),
    "top": {"digest": None},
    "work": {"recorded": None},
    "plan": {"findings": {}},
    "files": {"reads_utf16": False},
    "end-stream": {"had_ended": False},
    "platform": {"tasks": 2},
    "check-app": {"combines": False, "escapes": True},
    "export": {"without_deltas": [], "partial": []},
    "repair": {
        **{"newer": 0, "lost": 0, "uncounted": 0, "refused": {}, "copies": []},
        **{"disputed": [], "disputed_bases": []},
        **{"before": {}, "after": {}, "dots_before": {}, "dots_after": {}},
    },
}
#: The same for the records inside replies: OriginFacts, a job's outcome, and JobFacts.
ORIGIN_KEYS = {"revision": 0, "retracted": 0, "retracted_unapplied": 0, "digest": ""}
OUTCOME_KEYS = {"revision": 0, "published": None, "losses": {"recounted": 0, "copied": 0}}
JOB_KEYS = {
    **{"outcome": None, "has_ever_ended": False, "manual_repair": False, "shared": False},
    **{"stream": None, "extent": None, "troubles": {}, "losses": OUTCOME_KEYS["losses"]},
    "saved": None,
}


def versions_of(request: WordCountRequest[Any]) -> list[WordCountRequest[Any]]:
    """Return the forms of a request to try, in order, until the host understands one."""
    if request.command == "platform":
        return [request, request.replace(tasks=False)]
    if request.command == "plan":
        # Versions 1 to 3 of a tokenizer are planned alike, and old hosts only know the plain name.
        # Later versions are sent with --column, which makes those hosts ask for an upgrade.
        tokenizer = re.sub("-[23]$", "", vars(request)["tokenizer"])
        column = vars(request)["column"] if tokenizer[-1].isdigit() else None
        return [request.replace(tokenizer=tokenizer, column=column)]
    if "publishes" in request.fields:  # old hosts require it, even where it has no effect
        return [request.replace(publishes=vars(request).get("publishes", False))]
    return [request]


def upgrade(command: str, reply: dict[str, Any]) -> Any:
    """Add the keys that an old host leaves out of its reply to a command."""
    if command == "top" and "repair" in reply:
        reply["repair"] = upgrade("repair", reply["repair"])
    elif command == "state" and reply["job"]:
        reply["job"] = _upgrade_job(reply["job"])
    elif command == "jobs":
        reply["jobs"] = [_upgrade_job(job) for job in reply["jobs"]]
    elif command == "watch" and "outcome" in reply:
        reply["outcome"] = _upgrade_outcome(reply["outcome"])
    return _with_defaults(reply, ADDED_KEYS.get(command, {}))


def _upgrade_job(job: dict[str, Any]) -> dict[str, Any]:
    job = _with_defaults(job, JOB_KEYS)
    job["outcome"] = job["outcome"] and _upgrade_outcome(job["outcome"])
    job["origins"] = {
        name: {**ORIGIN_KEYS, "retracted_total": origin.get("retracted", 0), **origin}
        for name, origin in job["origins"].items()
    }
    return job


def _upgrade_outcome(outcome: dict[str, Any]) -> dict[str, Any]:
    """Upgrade an outcome. Even an upgraded host sends old ones, for jobs that finished earlier."""
    outcome = _with_defaults(outcome, OUTCOME_KEYS | {"counted": outcome["ended"]})
    first = outcome.get("first", outcome)  # old drivers only kept the latest completion
    return outcome | {"first": first and {"counted": first["ended"], **first}}


def _with_defaults(record: dict[str, Any], defaults: dict[str, Any]) -> dict[str, Any]:
    return record | {key: deepcopy(value) for key, value in defaults.items() if key not in record}
