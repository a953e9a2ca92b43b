"""scripts/fuzz: fuzz the counting kernel (wc/counts/native/) under AddressSanitizer and UBSan."""

from __future__ import annotations

import argparse
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from tests.fuzz.build import BUILDS, TARGETS, Build, CannotFuzz, compiled
from tests.fuzz.run import Outcome, run

EPILOG = """example:
  scripts/fuzz --seconds 3600 --jobs 2
  scripts/fuzz --target delta --again ~/.cache/faultline/fuzz/delta/findings/delta-small-crash-1f

Interesting inputs and findings are saved in ~/.cache/faultline/fuzz (or under XDG_CACHE_HOME).
Later runs start from them until you delete them.

exit codes: 0 no findings; 1 found a failing input (its path is printed); 2 usage error, or fuzzing
is not available on this machine; 130 interrupted."""


def cache() -> Path:
    """Return the directory where inputs and findings are saved."""
    base = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    return base / "faultline" / "fuzz"


def options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="scripts/fuzz",
        description="Fuzz the counting kernel under AddressSanitizer and UBSan.",
        epilog=EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    parser.add_argument(
        *("--seconds", "-s"),
        type=partial(integer, least=len(BUILDS)),
        default=60,
        help="Seconds to fuzz each target, divided among its builds (default: 60).",
    )
    parser.add_argument("--target", choices=TARGETS, help="Fuzz only this target (default: all).")
    parser.add_argument(
        "--jobs",
        type=partial(integer, least=1),
        default=1,
        help="Number of builds to run in parallel (default: 1).",
    )
    parser.add_argument(
        "--seed",
        type=partial(integer, least=1),
        default=0,
        help="Random seed (default: a new one).",
    )
    parser.add_argument("--again", type=Path, metavar="FILE", help="Replay this input and exit.")
    given = parser.parse_args()
    if given.again and not (given.target and given.again.is_file()):
        parser.error("--again requires --target and an existing file.")
    return given


def integer(text: str, least: int) -> int:
    if not text.isdecimal() or int(text) < least:
        raise argparse.ArgumentTypeError(f"Expected an integer of at least {least}, got {text!r}.")
    return int(text)


def say(text: str) -> None:
    print(text, flush=True)


def fuzz(
    target: str, build: Build, given: argparse.Namespace, fuzzers: Path, stop: threading.Event
) -> Outcome:
    """Fuzz one build of a target."""
    name = f"{target}/{build.name}"
    kept = cache() / target
    fuzzer = compiled(target, build, fuzzers)
    outcome = run(
        fuzzer,
        [kept / build.corpus, kept / "findings", fuzzers / f"seeds-{target}"],
        kept / "findings",
        log=fuzzers / f"{target}-{build.name}.log",
        seconds=max(1, given.seconds * build.share // sum(build.share for build in BUILDS)),
        seed=given.seed,
        progress=lambda now: say(f"  {name}: {now.executions:,} executions, {now.edges} edges"),
        stop=stop,
    )
    what = "no findings" if outcome.finding is None else f"FINDING {outcome.finding}"
    say(f"{name}: {outcome.executions:,} executions, {outcome.edges} edges, {what}")
    if outcome.finding is not None:
        say(report(fuzzers / f"{target}-{build.name}.log"))
        say(f"To reproduce it, run `scripts/fuzz --target {target} --again {outcome.finding}`.")
    return outcome


def report(log: Path) -> str:
    """Return the error message and stack trace from a fuzzer's log."""
    lines = log.read_text(errors="replace").splitlines()
    finding = re.compile("ERROR: |runtime error: |: expected: ")
    first = next((at for at, line in enumerate(lines) if finding.search(line)), len(lines) - 40)
    return "\n".join(lines[max(0, first) :][:40])


def replay(target: str, file: Path, fuzzers: Path) -> int:
    """Run one input through all builds of a target."""
    code = 0
    for build in BUILDS:
        fuzzer = compiled(target, build, fuzzers)
        done = subprocess.run([str(fuzzer), str(file.resolve())], check=False, cwd=fuzzers)
        say(f"{target}/{build.name}: {'FINDING' if done.returncode else 'no findings'}")
        code = max(code, 1 if done.returncode else 0)
    return code


def fuzz_all(given: argparse.Namespace, fuzzers: Path) -> int:
    from tests.fuzz.seeds import write_seeds  # noqa: PLC0415 - --help works without a venv

    targets = [given.target] if given.target else list(TARGETS)
    for target in targets:
        write_seeds(target, fuzzers / f"seeds-{target}")
    stop = threading.Event()
    with ThreadPoolExecutor(given.jobs) as pool:
        started = [
            pool.submit(fuzz, target, build, given, fuzzers, stop)
            for target in targets
            for build in BUILDS
        ]
        try:
            outcomes = [each.result() for each in started]
        finally:  # after an interrupt or an error, stop the remaining fuzzers
            stop.set()
            pool.shutdown(cancel_futures=True)
    total = sum(outcome.executions for outcome in outcomes)
    findings = sum(outcome.finding is not None for outcome in outcomes)
    noun = "finding" if findings == 1 else "findings"
    say(f"{total:,} executions, {findings} {noun} (inputs saved in {cache()})")
    return 1 if findings else 0


def main() -> int:
    given = options()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    fuzzers = Path(tempfile.mkdtemp(prefix="faultline-fuzz-"))
    try:
        if given.again:
            return replay(given.target, given.again, fuzzers)
        return fuzz_all(given, fuzzers)
    except (CannotFuzz, OSError, subprocess.TimeoutExpired) as error:
        sys.stderr.write(f"fuzz: {error}\n")
        return 2
    except KeyboardInterrupt:
        sys.stderr.write("Interrupted. Run the command again to continue.\n")
        return 130
    finally:
        shutil.rmtree(fuzzers, ignore_errors=True)


if __name__ == "__main__":
    sys.exit(main())
