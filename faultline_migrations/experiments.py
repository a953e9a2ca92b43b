"""Convert an experiment's result, for faultline/course/experiments/experiment_runner.py.

The releases up to bb3db98d wrote no format number, and those before f1c8f4a1 stored only the keys
of the arms and of the unit. experiments.jsonl has what they left out, for each built-in experiment:

- `name` and `is_solution` identify it.
- `metric`, `quantity` and `arms` are what it declares.
- `wordings` are the earlier wordings of its `question`, which meant the same.
"""

import json
from pathlib import Path
from typing import Any

#: The format that is written today.
FORMAT = 2
#: The name is unusual because users keep their own JSON files in the same directory.
FORMAT_KEY = "faultline_format"
UNNUMBERED = 1
_RENAMED = {"thief": "duplicate-commits"}

Json = dict[str, Any]


def format_of(stored: Json) -> int:
    """Return the format of a result."""
    return int(stored.get(FORMAT_KEY, UNNUMBERED))


def upgrade_result(stored: Json) -> Json:
    """Return a result in today's format. Raises KeyError if it is not a result at all."""
    if format_of(stored) == FORMAT:
        return stored

    figures = stored["figures"]
    first_arm = next(iter(figures), "")
    result = {
        "yes": "",  # the questions of 9041bbb could not be answered with yes or no
        "speed_up": False,
        "base": dict.fromkeys(figures, first_arm),
        "effects": {},
        "conditions": [],
        "scale": 1,
        "file": "",
        "compared": True,
        "others": {key: [None] * len(values) for key, values in figures.items()},
        "repeated": 0,
        "why": "",
        "expected": {},
        "estimated": False,
        "divergence": {},
        "code": "",
        "metric": _metric_of_unit(stored["unit"]),
        "quantity": "",
        "arms": {},
        "setups": {},
        **stored,
        FORMAT_KEY: FORMAT,
    }

    if declared := _declaration(result):
        if result["question"] in declared["wordings"]:
            result["question"] = declared["question"]
        if not result["arms"]:
            result["arms"] = {
                key: {"key": key, **arm} for key, arm in declared["arms"].items() if key in figures
            }
            result["quantity"] = declared["quantity"]
            if result["unit"] == declared["metric"]["key"]:
                result["metric"] = declared["metric"]
    return result


def _metric_of_unit(unit: str) -> Json:
    if unit == "seconds":
        return {"name": "the running time", "unit": "s", "key": unit, "definition": ""}
    return {"name": f"the result ({unit})", "unit": "", "key": unit, "definition": ""}


def _declaration(result: Json) -> Json | None:
    """Return the line of experiments.jsonl for a result, or None if it is not built in."""
    if result["file"]:
        return None

    name = _RENAMED.get(result["name"], result["name"])
    for line in Path(__file__).with_suffix(".jsonl").read_text("utf-8").splitlines():
        declared: Json = json.loads(line)
        if declared["name"] == name and declared["is_solution"] == bool(result["code"]):
            return declared
    return None
