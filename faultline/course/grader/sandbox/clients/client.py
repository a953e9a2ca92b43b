"""The grader's client, which calls a submission the same way the course's own clients do.

    python client.py SETTINGS

It supports submissions for both the current and the older version of the course. SETTINGS is a JSON
object built by sandbox/installation.py. If a call into the submission fails, the error is written
to the file named in SETTINGS["REPORT"], or in SETTINGS["TOP_REPORT"] if the call was to top().
"""

import glob
import inspect
import json
import logging
import os
import sys
import threading
import time
import traceback
from contextlib import contextmanager, suppress
from importlib import import_module

import sitecustomize
from redis.exceptions import ConnectionError

SETTINGS = json.loads(sys.argv[1])
FAULT, OLDER = SETTINGS["FAULT"], SETTINGS["OLDER"]
CLIENT = os.getpid()
#: The number of batches in which files are added to a stream.
BATCHES = 3
#: The delay before each batch or restart, and how long to wait for the first file to be read.
PAUSE_SECONDS = 2
#: How long to wait for Redis to restart.
TIMEOUT_SECONDS = 20


@contextmanager
def step(failure):
    """Catch any exception in a `with` block, report it and exit without waiting for the workers."""
    try:
        yield
    except BaseException as error:
        if os.getpid() != CLIENT:  # forked workers also pass through here when they exit
            raise
        traceback.print_exc()
        report("REPORT", f"{failure}: {describe(error)}")
        os._exit(1)


def describe(error):
    return traceback.format_exception_only(type(error), error)[-1].strip()


def report(name, text):
    with suppress(OSError), open(SETTINGS[name], "w", errors="replace") as file:
        file.write(text)


def call(rds, name, *arguments):
    """Call a method of the submission's `MyRedis` class, and end the run if it fails."""
    with step(f"The client's call to MyRedis.{name}() failed"):
        return retry(getattr(rds, name), *arguments)


def retry(method, *arguments):
    """Call a method, retrying while Redis is down.

    The course's own client never makes a call while Redis is down, so submissions are not expected
    to retry.
    """
    until = time.monotonic() + TIMEOUT_SECONDS
    while True:
        try:
            return method(*arguments)
        except ConnectionError:
            if FAULT != "redis" or time.monotonic() > until:
                raise
        time.sleep(0.1)


def load(module, name):
    with step(f"The client could not import {name} from {module}.py"):
        return getattr(import_module(module), name)


def start_workers(kind, rds):
    flags = [{}] * SETTINGS["N_NORMAL_WORKERS"]
    flags += [{"crash": True}] * SETTINGS["N_CRASHING_WORKERS"]
    flags += [{"slow": True}] * SETTINGS["N_SLEEPING_WORKERS"]
    with step("The grader's client could not create a WcWorker"):
        taken = inspect.signature(kind).parameters.values()
        takes_rds = any(one.name == "rds" or one.kind is one.VAR_KEYWORD for one in taken)
        shared = {"rds": rds} if OLDER and takes_rds else {}
        workers = [kind(**shared, **own) for own in flags]
    with step("The client's call to WcWorker.create_and_run() failed"):
        for worker in workers:
            worker.cpulimit = SETTINGS["N_CPULIMIT"]  # for slow workers that do not sleep
            worker.create_and_run(rds=rds)
    return workers


def stream(kind, rds, files):
    """Add files while the workers are running, and kill the workers once everything is counted."""
    workers = start_workers(kind, rds)
    for batch in range(BATCHES):
        time.sleep(PAUSE_SECONDS)
        for path in files[batch::BATCHES]:
            call(rds, "add_file", path)
    while has_unread(rds) or call(rds, "is_pending"):
        time.sleep(0.1)
    with step("The client's call to WcWorker.kill() failed"):
        for worker in workers:
            with suppress(ProcessLookupError):  # some have crashed
                worker.kill()


def has_unread(rds):
    """Return whether the stream contains files that no worker has read yet.

    Checking for pending entries is not enough, because an entry only becomes pending once it is
    read.
    """
    with step("The client could not read the stream through MyRedis.rds"):
        groups = rds.rds.xinfo_groups(SETTINGS["IN"])
        last = rds.rds.xinfo_stream(SETTINGS["IN"])["last-generated-id"]
    return any(group["last-delivered-id"] != last for group in groups)


def batch(kind, rds, files):
    """Add all files, start the workers and wait for them to exit."""
    for path in files:
        call(rds, "add_file", path)
    start_workers(kind, rds)
    # In older versions of the course, the early labs have no is_pending().
    follows = not OLDER or (FAULT == "redis" and hasattr(rds, "is_pending"))
    until = time.monotonic() + PAUSE_SECONDS
    while follows and not call(rds, "is_pending") and time.monotonic() < until:
        time.sleep(0.01)
    if not OLDER or FAULT == "redis":
        start_checkpoints(rds)
    while follows and call(rds, "is_pending"):
        time.sleep(PAUSE_SECONDS if FAULT == "redis" else 0.5)
        if FAULT == "redis":
            restart(rds)
    with suppress(ChildProcessError):  # raised when no children are left
        while True:
            os.wait()


def start_checkpoints(rds):
    """Start the submission's periodic checkpoints.

    Submissions for the older version of the course rely on the client to run the checkpoint thread.
    """
    interval = SETTINGS["CHECKPOINT_INTERVAL"]

    def repeat():
        while True:
            with suppress(Exception):  # Redis is down or still saving
                rds.checkpoint()
            time.sleep(interval)

    if os.path.exists("checkpoint.py"):
        create = load("checkpoint", "create_checkpoints")
        with step("The client's call to create_checkpoints() failed"):
            create(rds, interval)
    elif OLDER and hasattr(rds, "checkpoint"):
        threading.Thread(target=repeat, daemon=True).start()


def restart(rds):
    """Call the submission's restart() method, if it has one.

    In the older version of the course, the method also takes Raft port numbers, which we set to -1.
    """
    if hasattr(rds, "restart"):
        taken = inspect.signature(rds.restart).parameters
        ports = [-1 for name in taken if name in ("down_port", "instance_port")]
        call(rds, "restart", SETTINGS["REDIS_DOWNTIME"], *ports)


def print_top(rds):
    """Print the most frequent words. A mistake in top() is reported but does not fail the run."""
    rule = "MyRedis.top() must return (bytes, count) pairs"
    try:
        for word, count in retry(rds.top, 3):
            if not isinstance(word, bytes):
                report("TOP_REPORT", f"{rule}, but it returned the {type(word).__name__} {word!r}.")
            print(f"{word.decode() if isinstance(word, bytes) else word}: {int(count)}")
    except Exception as error:
        report("TOP_REPORT", f"{rule}, but using it raised {describe(error)}")


def load_classes():
    kind = load("worker", "WcWorker")
    return kind, load("myrds" if OLDER and os.path.exists("myrds.py") else "mrds", "MyRedis")


def main():
    sys.path[0] = os.getcwd()
    del sys.argv[1:]
    sitecustomize.label_output("client")
    kind, storage = load_classes()
    logging.basicConfig(
        filename=SETTINGS["LOGFILE"],
        filemode="w",
        format="[process %(process)d] %(levelname)s: %(message)s",
        level=logging.INFO,
        force=True,
    )
    with step("The client could not create a MyRedis instance"):
        rds = storage()
    files = sorted(filter(os.path.isfile, glob.glob(SETTINGS["DATA_PATH"], recursive=True)))
    (stream if FAULT == "stream" else batch)(kind, rds, files)
    print_top(rds)


if __name__ == "__main__":
    main()
