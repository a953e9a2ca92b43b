"""scripts/test --nightly: run the large tests and the random tests, in parts that can be rerun.

This runs before anything is installed, so it only uses the standard library.
"""

from __future__ import annotations

import os
import secrets
import shlex
import subprocess
import sys
from collections import defaultdict
from dataclasses import dataclass, field
from fnmatch import fnmatch
from pathlib import Path
from tempfile import TemporaryDirectory
from xml.etree import ElementTree

#: The parts that consist of large tests. A file belongs to the first part that matches it.
TEST_PARTS = {
    "upgrades": ("*upgrade*",),
    "raft": ("*raft*",),
    "labs": ("tests/course/grader/*", "tests/course/solution/*", "tests/course/experiments/*"),
    "word-count": ("tests/wc/*",),
    "end-to-end": ("tests/end_to_end/*",),
    "platforms": ("tests/platforms/*",),
    "other": ("*",),
}
#: The parts that run a command with a new seed.
RANDOM_PARTS = {
    "simulation": "scripts/soak --simulate --seconds 180",
    "fuzzer": "scripts/fuzz --jobs 2 --seconds 30",
    "operator": "scripts/soak --operate --seconds 180",
}
PARTS = (*TEST_PARTS, *RANDOM_PARTS)
#: The exit codes with which pytest says that it ran every selected test.
ALL_PASSED = 0
SOME_FAILED = 1


@dataclass
class Summary:
    #: The tests or commands that failed, by part.
    failures: dict[str, list[str]] = field(default_factory=lambda: defaultdict(list))
    #: The tests or parts that were skipped, by reason.
    skips: dict[str, list[str]] = field(default_factory=lambda: defaultdict(list))


def main(arguments: list[str]) -> int:
    parts, pytest_arguments = split_arguments(arguments)
    if unknown := [part for part in parts if part not in PARTS]:
        choices = ", ".join(PARTS)
        print(f"There is no part named {unknown[0]!r}. Choose from {choices}.", file=sys.stderr)
        return 2

    summary = Summary()
    # These parts share one pytest run, so that no core is idle while a part's last test finishes.
    if test_parts := [part for part in TEST_PARTS if part in parts]:
        run_large_tests(test_parts, pytest_arguments, summary)
    for part in PARTS:
        if part not in parts:
            summary.skips["these parts were not selected"].append(part)
        elif part in RANDOM_PARTS:
            run_random_part(part, summary)

    print_summary(parts, summary)
    return 1 if summary.failures else 0


def split_arguments(arguments: list[str]) -> tuple[list[str], list[str]]:
    """Return the selected parts, and the arguments for pytest that follow them."""
    parts = []
    for argument in arguments:
        if argument.startswith("-") or is_test_path(argument):
            break
        parts.append(argument)
    return parts or list(PARTS), arguments[len(parts) :]


def is_test_path(argument: str) -> bool:
    return Path(argument).resolve().is_relative_to(Path("tests").resolve())


def part_of(path: str) -> str:
    for part, patterns in TEST_PARTS.items():
        if any(fnmatch(path, pattern) for pattern in patterns):
            return part
    raise AssertionError("The last part must match every file.")


def run_large_tests(parts: list[str], pytest_arguments: list[str], summary: Summary) -> None:
    command = ["scripts/test", "--slow", "-m", "large", "--verbose", *pytest_arguments]
    for path in sorted(Path("tests").rglob("test_*.py")):
        if part_of(str(path)) not in parts:
            command.append(f"--ignore={path}")

    with TemporaryDirectory() as folder:
        report = Path(folder, "report.xml")
        command += [f"--junitxml={report}", "-o", "junit_family=xunit1"]  # includes file names
        exit_code = run(command, FAULTLINE_LARGE="1")
        if report.exists():
            read_report(report, summary)

    is_explained = exit_code == SOME_FAILED and summary.failures
    if exit_code != ALL_PASSED and not is_explained:
        for part in parts:
            summary.failures[part].append(f"the tests did not finish (exit code {exit_code})")


def read_report(report: Path, summary: Summary) -> None:
    """Add the failures and skips in a JUnit report to the summary."""
    for case in ElementTree.parse(report).iter("testcase"):
        path = case.get("file", "")
        name = case.get("name", "").rsplit("@", 1)[0]  # pytest-xdist appends the test's group
        test = f"{path}::{name}" if case.get("classname") else path
        if case.findall("failure") or case.findall("error"):
            summary.failures[part_of(path)].append(test)
        for skip in case.findall("skipped"):
            # If a whole file is skipped, the message does not give the reason.
            reason = skip.get("message") if case.get("classname") else skip.text
            summary.skips[reason].append(test)


def run_random_part(part: str, summary: Summary) -> None:
    seed = 1 + secrets.randbelow(10**9)  # to the fuzzer, 0 means no seed
    command = f"{RANDOM_PARTS[part]} --seed {seed}"
    print(f"\n==> {command}", flush=True)
    if run(shlex.split(command)) != 0:
        summary.failures[part].append(command)


def run(command: list[str], **variables: str) -> int:
    """Run a command and return its exit code. After Ctrl-C, let it clean up, and then exit."""
    process = subprocess.Popen(command, env=os.environ | variables)
    try:
        return process.wait()
    except KeyboardInterrupt:
        process.wait()
        sys.exit(130)


def print_summary(parts: list[str], summary: Summary) -> None:
    print("\n==> Summary")
    for part in parts:
        if part not in summary.failures:
            print(f"{part}: no failures")
    for part, failures in summary.failures.items():
        print_list(f"{part}: failed", failures)

    print()
    for reason, names in summary.skips.items():
        print_list(f"Skipped: {reason}", names)
    if not summary.skips:
        print("Nothing was skipped.")
    if summary.failures:
        failed_parts = " ".join(summary.failures)
        print(f"\nTo rerun what failed, use `scripts/test --nightly {failed_parts}`.")


def print_list(heading: str, entries: list[str]) -> None:
    print(heading)
    for entry in entries:
        print(f"  {entry}")


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
