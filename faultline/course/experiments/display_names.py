"""The wording of the built-in experiments' arms and units in answers, tables and charts.

Arm labels and units appear in --json output and in stored results, so they cannot change. These
tables map them to the names that readers see.
"""

from __future__ import annotations

import re

#: For each experiment, regular expressions that match whole arm labels, and their replacements.
ARMS = {
    "commits": {
        "ZINCRBY a word": "one ZINCRBY per word",
        "a pipeline of ZINCRBY": "pipelined ZINCRBY",
        "ZINCRBY in one step": "ZINCRBY in a Lua function",
        "a delta a split": "packed counts per split",
    },
    "skew": {
        "one ten times larger": "one large file",
        "the same, no file cut": "one large file, not split",
    },
    "half-speed": {"one at 100 %": "no straggler", r"one at (\d+) %": r"one worker at \1%"},
    "leases": {r"(\d+ s)": r"\1 lease", r"(\d+ s), two killed": r"\1 lease, two workers killed"},
    "speculation": {
        "without such copies": "without speculation",
        "with copies of its splits": "with speculation",
    },
    "duplicate-commits": {"one stands still .*": "one worker paused"},
    "failed-workers": {
        "none dies": "no crash",
        "one dies": "one worker crashes",
        "all die": "all workers crash",
    },
    "slow-workers": {
        "none": "no straggler",
        "one at 5 % of a core": "one worker at 5% of a core",
        "one stands still": "one worker paused",
    },
    "backpressure": {"no flood": "no overload"},
    "redis-crash": {"many files, a crash at once": "many files, early crash"},
    "before-reading": {"a crash": "one crash"},
    "checkpoints": {"none": "no checkpoints", "a log of each write": "append-only file"},
    "kills": {"(.+), every (.+)": r"\1, Redis killed every \2"},
    "synchronous": {"(.+), three (.+)": r"\1, three servers \2"},
    "servers-killed": {
        "none": "no server killed",
        "the primary": "primary killed",
        "two": "two servers killed",
        "one every 5 s": "one server killed every 5 s",
    },
    "rollback": {
        "one Redis, emptied": "single server wiped",
        "one of three emptied": "one of three replicas wiped",
    },
    "partitions": {r"(\d+) cut(s?)": r"\1 partition\2"},
    "sides": {
        "no cut": "no partition",
        "one (?:host )?cut off (.+)": r"one host isolated \1",
    },
    "retries": {
        "none dies": "no worker killed",
        "one is killed": "one worker killed",
        "all are killed": "all workers killed",
    },
    "backup-tasks": {
        "one, without": "without backup tasks",
        "one, with backup tasks": "with backup tasks",
    },
}
UNITS = {
    "MB a second": "MB/s",
    "splits counted twice, and added once": "duplicate commits ignored",
    "latency of 99 % of the files, ms": "99th percentile latency in ms",
    "latency of the slowest file, ms": "maximum latency in ms",
    "time of a commit, ms": "commit time in ms",
    "splits counted again": "splits recounted",
    "seconds of the repair": "repair time in seconds",
    "counted words": "words counted",
}


def arm_display_name(experiment: str, label: str) -> str:
    for pattern, replacement in ARMS.get(experiment, {}).items():
        if match := re.fullmatch(pattern, label):
            return match.expand(replacement)
    return label


def unit_display_name(unit: str) -> str:
    return UNITS.get(unit, unit)
