"""The wording of the findings about a chaos run."""

from __future__ import annotations

from faultline.testing.chaos.checkers.history import FailedRead, Snapshot, Split

NOTHING_TO_COMPARE = "there was nothing to compare"
NO_FAULT_TOOK_EFFECT = "no fault took effect, so the run proves nothing"
NO_HISTORY = "no history was checked"
NO_HISTORY_OF_PROGRAMS = "no history was checked for your programs"


def valid(caveat: str) -> str:
    return f"the cluster recovered, but {caveat}" if caveat else "all checks passed"


def about(job_or_host: str, problem: str) -> str:
    return f"{job_or_host}: {problem}"


def split_lost(split: Split, read: Snapshot, final: Snapshot) -> str:
    return (
        f"{read.job}: {_name(split)} was counted at {read.ended:.1f} s on {read.replica}, but is"
        f" missing from the final result on {final.replica}"
    )


def split_vanished(split: Split, earlier: Snapshot, later: Snapshot) -> str:
    return (
        f"{later.job}: {later.replica} had {_name(split)} at {earlier.ended:.1f} s but not at"
        f" {later.ended:.1f} s, although no fault affected its Redis"
    )


def split_is_counted(split: Split) -> str:
    return f"{_name(split)} is counted"


def split_is_missing(split: Split) -> str:
    return f"{_name(split)} is missing"


def impossible_count(word: str, read: Snapshot, final_count: int) -> str:
    return (
        f"{read.job}: {read.replica} reported a count of {read.counts[word]} for {word!r} at"
        f" {read.ended:.1f} s, but the final count is {final_count}"
    )


def word_has_count(word: str, count: int) -> str:
    return f"{word} has a count of {count}"


def never_responded(replica: str) -> str:
    return f"{replica} never responded"


def final_read_failed(read: FailedRead) -> str:
    return f"the final read of {read.job} failed on {read.replica}: {read.error}"


def wrong_results(job: str) -> str:
    return about(job, "the counts do not match a serial recount")


def not_verified(job: str, reason: str | None) -> str:
    return about(job, reason or "not verified")


def _name(split: Split) -> str:
    return f"split {split.host}/{split.number}"
