"""Run a fuzzer and parse libFuzzer's log."""

from __future__ import annotations

import os
import re
import subprocess
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from tests.fuzz.build import DICTIONARY, CannotFuzz

#: The maximum input size. It can be small, because the "small" build lowers the kernel's limits.
LONGEST_BYTES = 4096
#: The time and memory limits for one input. An input that exceeds either counts as a finding.
INPUT_SECONDS = 60
MEMORY_MB = 2048
#: How often to report progress.
PROGRESS_SECONDS = 60.0
POLL_SECONDS = 0.5
#: How long a fuzzer may take to exit after its time is up.
GRACE_SECONDS = 120.0

_STATE = re.compile(r"^#(\d+)\s+\w+\s+cov: (\d+)", re.MULTILINE)
_EXECUTED = re.compile(r"^stat::number_of_executed_units: (\d+)", re.MULTILINE)


@dataclass(frozen=True)
class Outcome:
    """The number of inputs tried, the number of edges covered, and the failing input, if any."""

    executions: int
    edges: int
    finding: Path | None


def run(
    fuzzer: Path,
    corpus: list[Path],
    findings: Path,
    *,
    log: Path,
    seconds: int = 0,
    runs: int = -1,
    seed: int = 0,
    progress: Callable[[Outcome], None] = lambda _: None,
    stop: threading.Event | None = None,
) -> Outcome:
    """Fuzz until an input fails, ``seconds`` have passed, or ``runs`` inputs have been tried.

    By default, there is no limit. New inputs are saved in the first ``corpus`` folder, and a
    failing input is saved in ``findings``. A nonzero ``seed`` makes the run reproducible.

    Raises CannotFuzz if the fuzzer cannot run, or if ``stop`` is set.
    """
    for folder in (*corpus, findings):
        folder.mkdir(parents=True, exist_ok=True)
    command = [
        *(str(fuzzer), f"-dict={DICTIONARY}", f"-max_len={LONGEST_BYTES}"),
        *(f"-max_total_time={seconds}", f"-runs={runs}", f"-seed={seed}"),
        *(f"-timeout={INPUT_SECONDS}", f"-rss_limit_mb={MEMORY_MB}", "-print_final_stats=1"),
        # Raise the threshold for saving slow inputs, because a busy machine can slow any input.
        f"-report_slow_units={INPUT_SECONDS}",
        *(f"-artifact_prefix={findings}/{fuzzer.name}-", *map(str, corpus)),
    ]
    own = f"{fuzzer.name}-*"  # other fuzzers may be writing to the same folder
    before = set(findings.glob(own))
    deadline = time.monotonic() + seconds + GRACE_SECONDS if seconds else None
    with (
        log.open("wb") as output,
        subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            env=_environment(),
        ) as process,
    ):
        try:
            reported = time.monotonic()
            while not _has_exited(process):
                now = time.monotonic()
                if now > reported + PROGRESS_SECONDS:
                    progress(_outcome(log, None))
                    reported = now
                if stop is not None and stop.is_set():
                    raise CannotFuzz(f"{fuzzer.name} was stopped.")
                if deadline is not None and now > deadline:
                    # libFuzzer ignores its time limit until it has tried every saved input.
                    if b"INITED" not in log.read_bytes():
                        return _outcome(log, None)
                    raise CannotFuzz(f"{fuzzer.name} timed out: {_tail(log)}")
        finally:
            process.kill()
    new = sorted(set(findings.glob(own)) - before)
    # If an earlier run saved the same input, there is no new file, so take its name from the log.
    finding = new[0] if new else _named_finding(log)
    if process.returncode != 0 and finding is None:
        raise CannotFuzz(f"{fuzzer.name} exited with code {process.returncode}: {_tail(log)}")
    return _outcome(log, finding)


def _has_exited(process: subprocess.Popen[bytes]) -> bool:
    try:
        process.wait(POLL_SECONDS)
    except subprocess.TimeoutExpired:
        return False
    return True


def _tail(log: Path) -> str:
    return log.read_text(errors="replace").strip()[-1000:]


def _environment() -> dict[str, str]:
    # addr2line adds line numbers to stack traces if llvm-symbolizer is not installed.
    options = "allow_addr2line=1:detect_stack_use_after_return=1"
    return {**os.environ, "ASAN_OPTIONS": options, "UBSAN_OPTIONS": "print_stacktrace=1"}


def _named_finding(log: Path) -> Path | None:
    found = re.search(r"Test unit written to (.+)", log.read_text(errors="replace"))
    return Path(found[1]) if found else None


def _outcome(log: Path, finding: Path | None) -> Outcome:
    text = log.read_text(errors="replace")
    states = _STATE.findall(text)
    executions, edges = map(int, states[-1]) if states else (0, 0)
    executed = _EXECUTED.search(text)
    return Outcome(int(executed[1]) if executed else executions, edges, finding)
