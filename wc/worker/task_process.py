"""The code that runs inside a map or reduce task's process.

The task and its subprocesses form a process group, which is killed if the worker exits. The app's
output goes to a log in the job directory. This module does not import the Redis client, because the
import alone would take longer than many tasks take to run.
"""

from __future__ import annotations

import gc
import os
import signal
import sys
import threading
import traceback
from contextlib import suppress
from multiprocessing import parent_process
from multiprocessing.connection import Connection

from faultline_common.files.redaction import printable
from wc.errors import AppError
from wc.inputs.split_reader import BadInput, InputChanged
from wc.mapreduce.apps.app_environment import STDERR, STDOUT
from wc.mapreduce.job import MapReduceJob
from wc.mapreduce.sorted_runs import DamagedRun

#: Errors whose messages are self-explanatory. Any other error is logged with a traceback.
EXPECTED_ERRORS = (AppError, BadInput, InputChanged, DamagedRun)


def run(job: MapReduceJob, task: str | int, log: str, sender: Connection) -> None:
    """Run a map task if ``task`` is a name, or a reduce task if it is a number.

    The worker receives these messages through ``sender``:

    - A path, before each file is read, if the split consists of several small files.
    - `[counters]`, if the task succeeds.
    - `[{}, reason]`, if it fails.
    """
    _set_up_process(log)
    try:
        if isinstance(task, str):  # noqa: SIM108 - clearer on several lines
            counters = job.map(task, on_file=sender.send)
        else:
            counters = job.reduce(task)
        sender.send([dict(counters)])
    except EXPECTED_ERRORS as error:
        sender.send([{}, str(error)])
    except Exception as error:
        with suppress(OSError):  # The log's disk may be full.
            traceback.print_exc()
        reason = f"{printable(job.app_path)}: {type(error).__name__}: {error}"
        sender.send([{}, reason])
    finally:
        sys.stdout.flush()
        sys.stderr.flush()


def _set_up_process(log: str) -> None:
    """Start a process group that only the worker stops, and send its output to ``log``."""
    os.setpgid(0, 0)
    gc.set_threshold(100_000)  # Most objects live until the task finishes, so collect rarely.
    threading.Thread(target=_end_with_worker, daemon=True).start()

    # Use an empty handler instead of SIG_IGN, which the app's subprocesses would inherit.
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: None)

    log_file = os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
    os.dup2(log_file, STDOUT)
    os.dup2(log_file, STDERR)


def _end_with_worker() -> None:
    """Wait for the worker to exit, and then kill this process and its subprocesses."""
    if worker := parent_process():
        worker.join()
        os.killpg(0, signal.SIGKILL)
