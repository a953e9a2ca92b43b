"""Display names for the arms and units of the built-in experiments.

Arm labels and units appear in --json output and in stored results, so they cannot change. This
module maps them to the wording used in answers, tables and charts.
"""

from __future__ import annotations

import re
from zlib import crc32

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
#: The CRC-32 of "NAME QUESTION" for each question as older versions worded it. Results stored with
#: that wording are still valid. Remove an entry if the meaning of its question changes.
OLDER_QUESTIONS = {
    0x4F91D146, 0x92C125F8, 0x18831BBA, 0xC6829411, 0x83ED42F2, 0xC5F5C75A, 0x6B32DF01, 0x14E2A313,
    0xEFF1B9DA, 0xFDB112F7, 0x8F2BA798, 0x55DDAA1C, 0xAB04B2C3, 0xAF135C9F, 0x35C5C681, 0x1D57D652,
    0x25BF7A18, 0x1AFD220F, 0xED244708, 0x910DA903, 0xA31DBD05, 0xDFF1BF6C, 0x308B69EB, 0x3EF14361,
    0x80CACF9B, 0x7C28E7CE, 0xD9FF891F, 0x23279EBE, 0x8477A937, 0x0176EB2E,
}  # fmt: skip


def arm_name(experiment: str, label: str) -> str:
    """Return the display name for one arm of an experiment."""
    for pattern, replacement in ARMS.get(experiment, {}).items():
        if match := re.fullmatch(pattern, label):
            return match.expand(replacement)
    return label


def is_older_wording(experiment: str, question: str) -> bool:
    """Return whether an older version of a built-in experiment used this question text."""
    return crc32(f"{experiment} {question}".encode()) in OLDER_QUESTIONS
