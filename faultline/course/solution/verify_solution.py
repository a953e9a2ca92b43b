"""Compare every word on each of a solution's replicas with a serial count of the added files."""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Iterator
from typing import Any

from faultline.cluster.counts.verify_report import Verification, mismatch_lines
from faultline.course.solution import miscounts, solution_jobs
from faultline.course.solution.drivers import Drivers, SolutionError
from faultline.course.solution.host.records import File, Plan, checksum
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.formats import format_list, format_times
from faultline_common.wording import plural

START_AGAIN = "To test your current code, run `fab provision` and start a new job."


def verify(drivers: Drivers, plan: Plan, limit: int) -> Verification:
    """Return the verdict. If it is invalid, its `reason` says which files explain that."""
    answer = Verification(
        verdict="unknown", job=plan.name, reason="", differences=[], created=plan.created,
        revision=0, words=0, tokens=0, replicas={}, without=[],
    )  # fmt: skip
    try:
        files, replicas, is_current = _read(drivers, plan)
        expected = solution_jobs.serial_counts(file.path for file in files)
        if changed := [f.path for f in files if checksum(expected[f.path]) != f.checksum]:
            raise SolutionError(f"{miscounts.list_files(changed)} changed after the job started.")
    except (SolutionError, UsageError) as error:
        return answer | {"reason": str(error)}
    total, wrong = miscounts.add_up(expected, expected), {}
    for host, found in replicas.items():
        wrong[host] = miscounts.compare(total, found)
        answer["replicas"][host] = {
            "merged": len(found), "published": 0, "different": len(wrong[host]),
        }  # fmt: skip
    rows: list[list[Any]] = [
        [h, "counts", word, *pair] for h, of in wrong.items() for word, pair in of.items()
    ]
    rows.sort(key=lambda row: (-abs(row[3] - row[4]), row[2]))
    answer |= {"words": len(total), "tokens": total.total(), "differences": rows[: limit or None]}
    if not rows and is_current:
        return answer | {"verdict": "valid"}
    if not rows:
        reason = "The counts are right, but the job has run a different version of your code."
        return answer | {"reason": f"{reason} {START_AGAIN}"}
    host = max(wrong, key=lambda host: len(wrong[host]))
    if way := miscounts.describe_tokenizer(total, replicas[host]):
        causes = [f"Unlike the serial count, the solution {way}.", miscounts.word_rule(expected)]
    elif replicas[host] and _lacks_markers(files, replicas[host]):
        causes = ["The solution seems to drop or change some words.", miscounts.word_rule(expected)]
    else:
        causes = [*_miscounted_files(files, replicas)] or [
            "Every file is on every replica, so parts of files were skipped or counted again, or"
            " they were split into words differently.",
            miscounts.word_rule(expected),
        ]
    if not is_current:
        causes.append(f"The job has run a different version of your code. {START_AGAIN}")
    return answer | {"verdict": "invalid", "reason": " ".join(causes)}


def verdict_lines(answer: Verification) -> list[str]:
    if answer["verdict"] == "unknown":
        return [f"unknown: {answer['job']} could not be verified. {answer['reason']}"]
    if answer["verdict"] == "invalid":
        return [*mismatch_lines(answer), answer["reason"]]
    return [
        f"valid: {answer['job']} matches a serial count on {format_list(answer['replicas'])}",
        f"Compared {plural(answer['words'], 'distinct word')} ({answer['tokens']:,} total).",
        "This covers only the faults of this run. Run `fab grade . --lab N` to try many more.",
    ]


def _read(drivers: Drivers, plan: Plan) -> tuple[list[File], dict[str, dict[str, int]], bool]:
    """Return the added files, each replica's counts, and whether only the current code has run."""
    journals = drivers.require("journal")
    if plan.kind == "stream" and not all("sent" in one["times"] for one in journals.values()):
        raise SolutionError("Files are still arriving. Wait, or run `fab end-stream`.")
    until = "drained" if plan.kind == "sample" else "finished"
    with solution_jobs.held_back(drivers, plan) as stuck:
        if reason := stuck or solution_jobs.finish(drivers, plan, until)[0]:
            raise SolutionError(reason)
        journals, replies = drivers.require("journal"), drivers.require("counts")
    files = [file for host, one in journals.items() for file in plan.files[host][: one["added"]]]
    if not files:
        raise SolutionError("No file has been added. Run `fab status` to see why.")
    is_current = all(one.get("versions") == [drivers.code] for one in journals.values())
    return files, {host: reply["counts"] for host, reply in replies.items()}, is_current


def _lacks_markers(files: list[File], counts: dict[str, int]) -> bool:
    """Return True if each file has a word that identifies it, but none of them was counted."""
    return all(file.times and file.word not in counts for file in files)


def _miscounted_files(files: list[File], replicas: dict[str, dict[str, int]]) -> Iterator[str]:
    names = defaultdict[tuple[int, tuple[str, ...]], list[str]](list)
    for file in (file for file in files if file.times):
        times = {host: found.get(file.word, 0) // file.times for host, found in replicas.items()}
        for number in set(times.values()) - {1}:
            hosts = tuple(host for host in times if times[host] == number)
            names[number, hosts].append(os.path.basename(file.path))
    for (number, hosts), those in sorted(names.items(), reverse=True):
        who, what = format_list(hosts), miscounts.list_files(sorted(those))
        if number:
            yield f"{who} counted {what} {format_times(number)}."
        else:
            yield f"{who} did not count {what}."
    if any(not number and len(hosts) < len(replicas) for number, hosts in names):
        yield "After a partition, run `fab heal` and `fab read-repair` before you verify."
