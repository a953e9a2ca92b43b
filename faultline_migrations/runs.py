"""Convert the files of a recorded run, for faultline/cluster/runs/run_folders.py.

run.json has the number of the whole directory's format. The releases up to bb3db98d wrote no
number, so their differences are recognized by the keys that are missing.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Any

from faultline_migrations import chaos_runs
from faultline_migrations.faults import old_traits

#: The format that is written today. Every format has `versions.faultline` in run.json.
FORMAT = 2
UNNUMBERED = 1
_JOB_KINDS = ("job", "stream")
#: How the releases up to 0bfc2d91 described backpressure.
_SECONDS_BLOCKED = re.compile(r"(injection held back|sending blocked) for (?P<seconds>[\d.]+) s")
_NO_OPERATIONS = {"answered": 0, "refused": 0, "unanswered": 0}

Json = dict[str, Any]


def format_of(facts: Json) -> int:
    """Return the format of the run that has this run.json."""
    return int(facts.get("format", UNNUMBERED))


def upgrade_facts(stored: Json, read: Callable[[str], str]) -> Json:
    """Return run.json in today's format, except that `format` still describes the other files.

    ``read`` returns the text of another of the run's files.
    """
    if format_of(stored) == FORMAT:
        return stored

    facts = {"format": UNNUMBERED, "missing": {}, **stored}
    facts.setdefault("has_all_inputs", not facts["missing"])

    if facts["kind"] == "history":
        facts.setdefault("recorded", facts["start"])
        given = facts.get("given", {})  # 0c88351 checked a history without its faults
        faults = [{**fault, "traits": old_traits(fault)} for fault in given.get("faults", ())]
        facts["given"] = {**given, "faults": faults}
    elif facts["kind"] == "chaos":
        # A run is still listed if its history is damaged, or was deleted to save space.
        with suppress(FileNotFoundError, ValueError):
            facts |= chaos_runs.facts_in(read("history.jsonl"))
    elif facts["kind"] in _JOB_KINDS:
        # A job that was recorded from the background did not say whether it was complete.
        facts["figures"] = {"complete": True, **facts["figures"]}
        if facts["figures"].get("revised"):
            facts["figures"].setdefault("revision", None)  # revisions had no numbers at first

    # A revision's inputs were the change in the job's size, so at least that many splits changed.
    if facts["inputs"] < 0:
        facts["inputs"] = -facts["inputs"]
        facts["has_all_inputs"] = False
    return facts


def read_file(name: str, facts: Json, read: Callable[[str], str]) -> str:
    """Return the text of events.jsonl or samples.csv, even for a chaos run that had neither."""
    if format_of(facts) == FORMAT or facts["kind"] != "chaos":
        return read(name)
    return chaos_runs.events_in(read("history.jsonl"), facts) if name == "events.jsonl" else ""


def upgrade_event(stored: Json, facts: Json) -> Json:
    """Return a line of events.jsonl in today's format."""
    if format_of(facts) == FORMAT:
        return stored

    if traits := old_traits({**stored, "fault": stored["kind"]}):
        return {"id": stored["kind"], **stored, "traits": traits}

    blocked = _SECONDS_BLOCKED.fullmatch(stored["text"])
    if stored["kind"] == "backpressure" and blocked:
        share = float(blocked["seconds"]) / max(stored["until"] - stored["at"], 0.001)
        return {**stored, "text": f"files held back {min(max(share, 0.01), 1):.0%} of the time"}
    return stored


def upgrade_verdict(
    stored: Json, facts: Json, read_events: Callable[[], Iterable[Mapping[str, Any]]]
) -> Json:
    """Return verdict.json in today's format. It is empty if the run was never verified."""
    if format_of(facts) == FORMAT or facts["kind"] in _JOB_KINDS:
        return stored
    if not stored or "evidence" in stored:
        return stored

    # The operations were not counted. The events still name the faults.
    faults = []
    with suppress(FileNotFoundError):
        for event in read_events():
            if "traits" in event:
                times = {"began": event["at"], "ended": event["until"] or event["at"]}
                text = f"{event['host']}: {event['text']}"
                faults.append({"text": text, **times, **_NO_OPERATIONS})

    evidence = {**_NO_OPERATIONS, "clients": {}, "faults": faults, "notes": []}
    return {"reason": "", "witness": [], **stored, "evidence": evidence}


def upgrade_history(text: str, facts: Json) -> str:
    """Return history.jsonl in today's format. Only the histories of chaos runs have changed."""
    if format_of(facts) == FORMAT or facts["kind"] != "chaos":
        return text

    # A read that fails because its job does not exist yet is recognized by how its error begins.
    return re.sub(r'("result": "(?:fail|unknown)", "value": ")no job', r"\1No job", text)
