"""Convert the lines of runs.jsonl, for faultline/course/grader/grades/grade_store.py.

Each line has its own format number, because grading appends to the file. The releases up to
bb3db98d wrote no number, and stored only a hash of the settings. A hash cannot be converted on its
own, so it is compared with the hashes that those releases would have given the current settings.
"""

import hashlib
from collections.abc import Iterable, Iterator
from typing import Any

#: The format that is written today.
FORMAT = 2
UNNUMBERED = 1
#: The tests that joined a lab after its release. They were left out of the hash.
_LATER_TESTS = ("search", "backlog", "recovery", "scale", "redis-scale")
#: The fields that were hashed, in order. 0c88351 had no choice of environment.
_FIELDS = ("faults", "runs", "seed", "seconds", "keep_client", "all_runs", "data", "digest")
_ENVIRONMENT_FIELDS = ("python", "requirements", "versions", "packages")
_DEFAULT_SCHEDULES = 400

Json = dict[str, Any]


def format_of(entry: Json) -> int:
    """Return the format of a line."""
    return int(entry.get("format", UNNUMBERED))


def upgrade_entries(entries: Iterable[Json], key: Json) -> Iterator[Json]:
    """Yield the lines in today's format. `key` is the `Settings.key` of the current command.

    Unnumbered lines are left out unless they belong to that key.
    """
    versions_by_hash = {
        _hash({**key, "versions": ""}): "",
        _hash(key): key["versions"],
        # These grades ran with the controller's Python, which may be too old to run the controller
        # today. They are found if --python names it, because `packages` is then the same.
        _hash({**key, "python": ""}): key["versions"],
    }

    for entry in entries:
        if format_of(entry) == FORMAT:
            yield entry
            continue
        if entry["settings"] not in versions_by_hash:
            continue

        upgraded = {**entry, "format": FORMAT, "settings": key}
        if "run" not in entry:
            versions = versions_by_hash[entry["settings"]]
            defaults = {"grader": "", "starter_files": [], "needs_unusual_words": False}
            yield {**defaults, "versions": versions, **upgraded}
        elif entry["run"]["fault"] in ("words", *key["faults"]):
            yield {**upgraded, "run": _upgrade_run(entry["run"])}


def _hash(key: Json) -> str:
    """Return what stood for the settings, which was a hash of the `repr` of a dataclass."""
    original_tests = tuple(test for test in key["faults"] if test not in _LATER_TESTS)
    values = {**key, "faults": original_tests, "seconds": 0}
    names = _FIELDS + _ENVIRONMENT_FIELDS if key["versions"] else _FIELDS
    fields = ", ".join(f"{name}={values[name]!r}" for name in names)
    text = f"Settings({fields})"

    if key["schedules"] != _DEFAULT_SCHEDULES or key["replay"]:
        text = f"{key['schedules']} {key['replay']} {text}"
    if key["no_sandbox"]:
        text = f"no sandbox {text}"
    return hashlib.sha256(text.encode(errors="surrogateescape")).hexdigest()[:16]


def _upgrade_run(stored: Json) -> Json:
    run = dict(stored)

    # 0c88351 had no "words" test, but it compared every run with the serial count.
    if "words" not in run:
        run["words"] = run["verdict"] if run["verdict"]["result"] == "correct" else None

    # 3b824797 only measured the traffic on the driver's sockets, which is not the cost of a repair.
    measurements = run["outcome"].get("measurements", {})
    if "traffic_between_hosts" not in measurements:
        measurements = {
            name.replace("_bytes", "_driver_bytes"): value for name, value in measurements.items()
        }
    run["outcome"] = {**run["outcome"], "measurements": measurements}
    return run
