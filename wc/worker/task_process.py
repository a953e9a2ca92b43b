"""The program of a map or reduce task's process.

The process and the programs that the app starts are a group, which ends with the worker. The app's
output goes to a log in the job's folder. No client of Redis is imported: that takes longer than
many tasks.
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

from wc.core.files.printable import printable
from wc.inputs.split_reader import BadInput, InputChanged
from wc.mapreduce.app import AppError
from wc.mapreduce.job import MapReduceJob
from wc.mapreduce.runs import DamagedRun

#: Errors whose text says what is wrong and where; others need a traceback.
CLEAR_ERRORS = (AppError, BadInput, InputChanged, DamagedRun)


def run(job: MapReduceJob, task: str | int, log: str, sender: Connection) -> None:
    """Run a map task (a name) or a reduce task (a number).

    Sends the path of each small file before it is read, and at the end a list: the task's counters,
    and the reason if it failed.
    """
    os.setpgid(0, 0)
    gc.set_threshold(100_000)  # most objects live until the task's end, so looking seldom is enough
    threading.Thread(target=_end_with_worker, daemon=True).start()
    signal.signal(signal.SIGTERM, signal.SIG_IGN)  # the worker ends this process
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    file = os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
    os.dup2(file, 1)
    os.dup2(file, 2)
    try:
        counters = job.map(task, on_file=sender.send) if isinstance(task, str) else job.reduce(task)
        sender.send([dict(counters)])
    except (Exception, DamagedRun) as error:
        if isinstance(error, CLEAR_ERRORS):
            sender.send([{}, str(error)])
        else:
            with suppress(OSError):  # the error may be that the log's disk is full
                traceback.print_exc()
            sender.send([{}, f"{printable(job.app_path)}: {type(error).__name__}: {error}"])
    finally:
        sys.stdout.flush()
        sys.stderr.flush()


def _end_with_worker() -> None:
    if worker := parent_process():
        worker.join()
        os.killpg(0, signal.SIGKILL)
