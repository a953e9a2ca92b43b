"""Convert the runs of `fab chaos` from the releases up to bb3db98d.

Their histories also held what was found on the hosts, which is now in run.json. They did not record
the hosts' own lists of faults, so each step that took effect stands in for its fault.
"""

import json
from typing import Any

from faultline_migrations.faults import old_traits

#: A fault that was due to heal within this many seconds of its injection was instantaneous.
_INSTANT_SECONDS = 0.01
_ANOMALIES = {"ready": "no-recovery", "exits": "exited"}

Json = dict[str, Any]


def facts_in(history: str) -> Json:
    """Return the keys of run.json that a history supplies."""
    operations = _without_reads(history)
    programs: dict[str, str] = {}
    failures = []
    gaps = []
    notes = []
    for operation in operations:
        kind = operation["kind"]
        subject = operation["of"]
        if kind in _ANOMALIES and operation["result"] == "ok":
            programs.setdefault(subject, "")
            failures += [(_ANOMALIES[kind], problem) for problem in operation["value"]]
        elif kind in _ANOMALIES:
            programs[subject] = operation["value"] or "interrupted"
            gaps.append(f"{subject}: {programs[subject]}")
        elif kind == "vanished":
            gaps.append(subject)
        elif kind == "note":
            notes.append(subject)

    steps = _injections(operations)
    faults = [_fault_of(step) for step in steps if step["result"] == "ok"]
    if steps and not faults:
        gaps.append("no fault took effect")

    circumstances = {"faults": faults, "failures": failures, "gaps": gaps}
    return {"hosts": {}, "programs": programs, "given": circumstances, "notes": notes}


def _without_reads(history: str) -> list[Json]:
    """Parse a history, but skip the reads that make up nearly all of it."""
    lines = [line for line in history.splitlines() if '"kind": "read"' not in line]
    return [json.loads(line) for line in lines if line.strip()]


def _injections(operations: list[Json]) -> list[Json]:
    return [step for step in operations if step["process"] == "nemesis" and step["kind"] != "heal"]


def _fault_of(step: Json) -> Json:
    until = (step["value"] or {}).get("until", 0)
    is_lasting = until > step["ended"] + _INSTANT_SECONDS
    return {
        "id": f"{step['kind']} at {step['began']}",
        "fault": step["kind"],
        "traits": old_traits({"fault": step["kind"]}),
        "host": "",
        "target": "",
        "text": step["of"],
        "began": step["began"],
        "ended": until if is_lasting else step["began"],
    }


def events_in(history: str, facts: Json) -> str:
    """Return an events.jsonl that has a run's faults."""
    lines = []
    for fault in facts_in(history)["given"]["faults"]:
        is_lasting = fault["ended"] > fault["began"]
        event = {
            "at": facts["start"] + fault["began"],
            "until": facts["start"] + fault["ended"] if is_lasting else None,
            "kind": fault["fault"],
            "host": "faults",
            **{key: fault[key] for key in ("text", "id", "traits")},
        }
        lines.append(f"{json.dumps(event)}\n")
    return "".join(lines)
