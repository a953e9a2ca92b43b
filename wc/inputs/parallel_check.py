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
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from typing import Any, Generic, TypeVar

import msgspec

from wc.jobs.input_findings import Findings

Batch = TypeVar("Batch")
Result = TypeVar("Result")
Check = Callable[[Batch, Findings | None], Result]

#: The minimum amount of work that justifies starting a helper.
HELPER_SECONDS = 1.0
#: How long to check files before estimating the remaining work. The first few files take much
#: longer than the rest.
SAMPLE_SECONDS = 0.1
#: The findings that describe individual files, and do not affect how other files are checked.
PER_FILE = ("skipped", "unchecked")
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
    for checked, batch in enumerate(batches, start=1):
        yield check(batch, findings)

        elapsed = time.monotonic() - began
        if elapsed < SAMPLE_SECONDS:
            continue

        helpers = _useful_helpers(len(batches) - checked, seconds_per_batch=elapsed / checked)
        if helpers > 1:
            yield from _with_helpers(check, batches[checked:], findings, helpers)
            return


def _useful_helpers(remaining_batches: int, seconds_per_batch: float) -> int:
    cores = len(os.sched_getaffinity(0))
    remaining_seconds = seconds_per_batch * remaining_batches
    return min(cores, remaining_batches, int(remaining_seconds / HELPER_SECONDS))


@dataclass(frozen=True)
class _Reply(Generic[Result]):
    """A helper's result for a batch, with its copy of the findings before and after the batch."""

    result: Result
    before: Findings | None
    after: Findings | None

    def is_valid_for(self, job_wide: Findings | None) -> bool:
        """Return True if the helper started from these findings, and did not change them."""
        return self.before == job_wide == _job_wide(self.after)

    def per_file_findings(self) -> Findings:
        return Findings(**{name: getattr(self.after, name) for name in PER_FILE})


def _with_helpers(
    check: Check[Batch, Result], batches: Sequence[Batch], findings: Findings | None, helpers: int
) -> Iterator[Result]:
    """Yield the result for each batch, using helper processes where possible.

    Job-wide findings, such as "some file has the column", affect how later files are checked. A
    helper only has a copy of them, so its reply is discarded if they have changed. This process
    then checks the batch itself, as it does if a helper dies.
    """
    with ThreadPoolExecutor(helpers) as threads, ExitStack() as stack:
        pool = _HelperPool(helpers, stack, _job_wide(findings))
        stack.callback(threads.shutdown, wait=False, cancel_futures=True)
        if pool.is_empty:
            yield from (check(batch, findings) for batch in batches)
            return

        replies = threads.map(partial(pool.ask, check), batches)
        for batch, reply in zip(batches, replies, strict=True):
            if reply and reply.is_valid_for(pool.job_wide):
                result = reply.result
                if findings:
                    findings.merge(reply.per_file_findings())
            else:
                result = check(batch, findings)
                pool.job_wide = _job_wide(findings)
            yield result


class _HelperPool:
    """Up to ``size`` helper processes, which are killed when ``stack`` is closed."""

    def __init__(self, size: int, stack: ExitStack, job_wide: Findings | None) -> None:
        self.job_wide = job_wide  # the findings to send with the next batch
        self._idle: SimpleQueue[Any] = SimpleQueue()
        with suppress(OSError):  # for example, the user has too many processes
            for _ in range(size):
                self._idle.put(_start_helper(stack))
        self.is_empty = self._idle.empty()

    def ask(self, check: Check[Batch, Result], batch: Batch) -> _Reply[Result] | None:
        """Have an idle helper check a batch. Returns None if the helper dies."""
        helper = self._idle.get()
        findings_before = self.job_wide
        try:
            pickle.dump((check, batch, findings_before), helper.stdin)
            helper.stdin.flush()
            result, findings_after = pickle.load(helper.stdout)  # noqa: S301 - our own helper
        except (OSError, EOFError, ValueError, pickle.UnpicklingError):
            return None
        finally:
            self._idle.put(helper)
        return _Reply(result, findings_before, findings_after)


def _job_wide(findings: Findings | None) -> Findings | None:
    """Return a copy of the findings without those about individual files."""
    if findings is None:
        return None

    empty_values = {name: getattr(Findings(), name) for name in PER_FILE}
    return deepcopy(msgspec.structs.replace(findings, **empty_values))


def _start_helper(stack: ExitStack) -> subprocess.Popen[bytes]:
    """Start a helper, which is killed when ``stack`` is closed."""
    import_root = Path(__file__).parents[2]
    helper = subprocess.Popen(
        [sys.executable, "-P", "-c", BOOTSTRAP, import_root],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,  # The caller gets any exception when it repeats the batch.
    )
    stack.callback(_stop_helper, helper)
    return helper


def _stop_helper(helper: subprocess.Popen[bytes]) -> None:
    """Kill a helper, close its pipes and wait for it. Closing stdin fails if data is unsent."""
    with suppress(BrokenPipeError), helper:
        helper.kill()


def serve() -> None:
    """Check the batches that arrive on stdin, until it is closed."""
    with suppress(EOFError):
        while True:
            check, batch, findings = pickle.load(sys.stdin.buffer)  # noqa: S301 - from our parent
            pickle.dump((check(batch, findings), findings), sys.stdout.buffer)
            sys.stdout.flush()
