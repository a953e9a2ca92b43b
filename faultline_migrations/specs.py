"""Convert a job specification that any release stored to today's format (wc/jobs/spec.py).

Releases up to 1.0 left out most of the fields that had their defaults, and numbered the rules for
words and for map-reduce. Today there is one set of rules, so a job that followed different ones is
marked with `other_rules`, and none of its splits is ever counted again.
"""

from __future__ import annotations

import json
from typing import Any

Record = dict[str, Any]

#: The fields that every release stored.
_REQUIRED = {
    "name": str,
    "input": str,
    "tokenizer": str,
    "errors": str,
    "split_bytes": int,
    "batch": int,
    "origins": list,
    "shared": bool,
    "created": (int, float),
    "speculate": bool,
    "write_quorum": int,
    "publish": int,
}
#: What it meant if a field was left out.
_DEFAULTS: Record = {
    "workers": [],
    "commit": "delta",
    "stream": None,
    "tasks": None,
    "manual_repair": False,
    "compressed": False,
    "encoding": "",
    "column": "text",
    "extra_options": {},
    "by_field": False,
    "quoting": "standard",
    "replaces": None,
}
_TASK_DEFAULTS: Record = {
    "workspace": {"directory": "", "is_copy": False, "undeclared": [], "packages": ""},
    "shipped": "",
    "encoding": "",
    "errors": "strict",
    "extra_options": {},
}
#: The fields whose only purpose was to make even older hosts reject a job.
_OBSOLETE = ("encodings", "utf16", "paths_or_escapes")
_NEW_FIELDS = ("other_rules", "odd_quotes")

#: The number that the last release gave to each tokenizer's rules, which are still today's.
_TODAYS_RULES = {"whitespace": 3, "letters": 3, "tweets-csv": 4}
#: The last release's map-reduce rules, which `lenient` reproduces (see lenient_apps.py).
_LENIENT_TASKS = 3


def upgrade_spec(text: str | bytes) -> str:
    """Return a stored specification as `JobSpec.to_json` would write it today.

    Raises ValueError if the text is not a specification.
    """
    try:
        spec = json.loads(text)
        if "other_rules" not in spec:
            spec = _upgrade(spec)
        _require_fields(spec)
    except (LookupError, TypeError, AttributeError) as error:
        raise ValueError(f"Invalid job specification: {error!r}") from None
    return json.dumps(spec, sort_keys=True)


def _upgrade(stored: Record) -> Record:
    spec = _DEFAULTS | {name: value for name, value in stored.items() if name not in _OBSOLETE}
    rules = spec.pop("rules", 1)

    if spec["tasks"]:  # Map-reduce does not use the tokenizer.
        tasks = _TASK_DEFAULTS | spec["tasks"]
        version = tasks.pop("version", 1)
        spec["tasks"] = _with_floats(tasks, "seconds") | {"lenient": version == _LENIENT_TASKS}
        spec["other_rules"] = version < _LENIENT_TASKS
    else:
        spec["other_rules"] = rules != _TODAYS_RULES[spec["tokenizer"]]

    if stream := spec["stream"]:
        times_and_rates = ("begins", "seconds", "rate", "ramp_rate", "ramp_seconds")
        schedule = _with_floats(stream["schedule"], *times_and_rates)
        spec["stream"] = _with_floats(stream, "window") | {"schedule": schedule}

    # A doubtful quote in a CSV file was only a warning. tweets-csv still accepts such quotes.
    spec["odd_quotes"] = spec["by_field"]
    return spec


def _with_floats(record: Record, *names: str) -> Record:
    """Return a copy with these numbers as floats, because JSON writes 5 and 5.0 differently."""
    return record | {name: float(record[name]) for name in names}


def _require_fields(spec: Record) -> None:
    if unexpected := spec.keys() ^ {*_REQUIRED, *_DEFAULTS, *_NEW_FIELDS}:
        names = ", ".join(sorted(unexpected))
        raise ValueError(f"Invalid job specification: missing or unknown fields ({names}).")

    for name, kind in _REQUIRED.items():
        if not isinstance(spec[name], kind):  # type: ignore[arg-type]
            raise ValueError(f"Invalid job specification: {name} cannot be {spec[name]!r}.")
