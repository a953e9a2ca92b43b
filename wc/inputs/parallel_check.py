"""Check many local files on all cores, with the same results as checking them in order.

What is checked in a file depends on the findings so far, because some searches stop at their first
match or have a budget for the whole job. A helper process therefore gets a copy of these findings
with each batch. If the batch changes them, or they have changed in the meantime, the calling
process checks the batch again. They usually stop changing within the first batch.

Helpers are spawned rather than forked, because storage clients are not fork-safe and the caller may
have threads. If the caller dies, they exit after their current batch.
"""

from __future__ import annotations

import os
import pickle
import subprocess
import sys
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from copy import deepcopy
from pathlib import Path
from queue import SimpleQueue
from typing import Any, TypeVar

import msgspec

from wc.jobs.findings import Findings

Batch = TypeVar("Batch")
Result = TypeVar("Result")
Check = Callable[[Batch, Findings | None], Result]

#: The minimum amount of work that justifies starting a helper, and how long to check files
#: before estimating the remaining work. The first few files take much longer than the rest.
HELPER_SECONDS, SAMPLE_SECONDS = 1.0, 0.1
#: The findings that describe individual files, and do not affect how other files are checked.
PER_FILE = ("skipped", "unclear", "unchecked", "repeated_columns", "lfs_pointers")
#: Imports this copy of our code, in preference to any version that is installed.
BOOTSTRAP = (
    "import sys; sys.path.insert(0, sys.argv.pop()); import faultline_common, wc; del sys.path[0]; "
    f"from {__name__} import serve; serve()"
)


def check_all(
    check: Check[Batch, Result], batches: Sequence[Batch], findings: Findings | None
) -> Generator[Result, None, None]:
    """Yield ``check(batch, findings)`` for each batch, in order. ``check`` must be picklable.

    Close the generator to stop any helpers.
    """
    began = time.monotonic()
    for done, batch in enumerate(batches, start=1):
        yield check(batch, findings)
        if (elapsed := time.monotonic() - began) < SAMPLE_SECONDS:
            continue
        left = len(batches) - done
        seconds = elapsed / done * left
        helpers = min(len(os.sched_getaffinity(0)), left, int(seconds / HELPER_SECONDS))
        if helpers > 1:
            yield from _with_helpers(check, batches[done:], findings, helpers)
            return


def _with_helpers(
    check: Check[Batch, Result], batches: Sequence[Batch], findings: Findings | None, helpers: int
) -> Iterator[Result]:
    idle: SimpleQueue[Any] = SimpleQueue()
    current = _job_wide(findings)

    def ask(batch: Batch) -> tuple[Findings | None, Findings | None, Result] | None:
        """Return the findings before and after a batch and its result, unless the helper dies."""
        helper, before = idle.get(), current
        try:
            pickle.dump((check, batch, before), helper.stdin)
            helper.stdin.flush()
            result, after = pickle.load(helper.stdout)  # noqa: S301 - from our own helper
        except (OSError, EOFError, ValueError, pickle.UnpicklingError):
            return None
        finally:
            idle.put(helper)
        return before, after, result

    with ThreadPoolExecutor(helpers) as threads, ExitStack() as stack:
        with suppress(OSError):  # for example, the user has too many processes
            for _ in range(helpers):
                idle.put(_start_helper(stack))
        stack.callback(threads.shutdown, wait=False, cancel_futures=True)
        replies = [None] * len(batches) if idle.empty() else threads.map(ask, batches)
        for batch, reply in zip(batches, replies, strict=True):
            if reply and reply[0] == current == _job_wide(reply[1]):
                _, after, result = reply
                if findings:
                    findings.merge({name: getattr(after, name) for name in PER_FILE})
            else:
                result = check(batch, findings)
                current = _job_wide(findings)
            yield result


def _job_wide(findings: Findings | None) -> Findings | None:
    """Return a copy of the findings without those about individual files."""
    empty = {name: getattr(Findings(), name) for name in PER_FILE}
    return findings and deepcopy(msgspec.structs.replace(findings, **empty))


def _start_helper(stack: ExitStack) -> subprocess.Popen[bytes]:
    """Start a helper, which is killed when ``stack`` is closed."""
    helper = subprocess.Popen(
        [sys.executable, "-P", "-c", BOOTSTRAP, Path(__file__).parents[2]],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,  # The caller gets any exception when it repeats the batch.
    )

    @stack.callback
    def stop() -> None:
        with suppress(BrokenPipeError), helper:
            helper.kill()

    return helper


def serve() -> None:
    """Check the batches that arrive on stdin, until it is closed."""
    with suppress(EOFError):
        while True:
            check, batch, findings = pickle.load(sys.stdin.buffer)  # noqa: S301 - from our parent
            pickle.dump((check(batch, findings), findings), sys.stdout.buffer)
            sys.stdout.flush()
