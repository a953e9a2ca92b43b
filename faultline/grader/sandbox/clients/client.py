"""The grader's client. It calls a submission as the course's clients do, in either layout.

    python client.py SETTINGS

SETTINGS is JSON, from sandbox/submission.py. If a call ends this program, the file that "REPORT"
names says which one.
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

from redis.exceptions import ConnectionError

SETTINGS = json.loads(sys.argv[1])
FAULT, OLDER = SETTINGS["FAULT"], SETTINGS["OLDER"]
CLIENT = os.getpid()
#: Number of batches in which a stream's files come.
BATCHES = 3
#: Seconds before each batch and each restart, and for the first worker to read a file.
PAUSE_SECONDS = 2
#: Seconds for Redis to come back.
PATIENCE_SECONDS = 20


@contextmanager
def step(failure):
    """End the client after an exception, without waiting for workers, and report ``failure``."""
    try:
        yield
    except BaseException as error:
        if os.getpid() != CLIENT:  # a forked worker ends through here, too
            raise
        traceback.print_exc()
        text = traceback.format_exception_only(type(error), error)[-1].strip()
        with suppress(OSError), open(SETTINGS["REPORT"], "w", errors="replace") as report:
            report.write(f"{failure}: {text}")
        os._exit(1)


def ask(rds, name, *arguments):
    """Call a method, and again if Redis is away: the course's client never meets a killed one."""
    until = time.monotonic() + PATIENCE_SECONDS
    with step(f"The client's call to MyRedis.{name}() failed"):
        while True:
            try:
                return getattr(rds, name)(*arguments)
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
    with step("The grader's client could not create a WcWorker (use --keep-client to run yours)"):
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
    """Add the files while the workers run, and end these when all files are counted."""
    workers = start_workers(kind, rds)
    for batch in range(BATCHES):
        time.sleep(PAUSE_SECONDS)
        for path in files[batch::BATCHES]:
            ask(rds, "add_file", path)
    while has_unread(rds) or ask(rds, "is_pending"):
        time.sleep(0.1)
    with step("The client's call to WcWorker.kill() failed"):
        for worker in workers:
            with suppress(ProcessLookupError):  # some have crashed
                worker.kill()


def has_unread(rds):
    """Return True if no worker has read the last file yet: nothing may be pending then."""
    with step("The client could not read the stream through MyRedis.rds"):
        groups = rds.rds.xinfo_groups(SETTINGS["IN"])
        last = rds.rds.xinfo_stream(SETTINGS["IN"])["last-generated-id"]
    return any(group["last-delivered-id"] != last for group in groups)


def batch(kind, rds, files):
    """Add all files, and wait until the workers have ended."""
    for path in files:
        ask(rds, "add_file", path)
    start_workers(kind, rds)
    # The first labs of older years have no is_pending.
    follows = not OLDER or (FAULT == "redis" and hasattr(rds, "is_pending"))
    until = time.monotonic() + PAUSE_SECONDS
    while follows and not ask(rds, "is_pending") and time.monotonic() < until:
        time.sleep(0.01)
    if not OLDER or FAULT == "redis":
        start_checkpoints(rds)
    while follows and ask(rds, "is_pending"):
        time.sleep(PAUSE_SECONDS if FAULT == "redis" else 0.5)
        if FAULT == "redis":
            restart(rds)
    with suppress(ChildProcessError):  # until no child is left
        while True:
            os.wait()


def start_checkpoints(rds):
    """Let the submission make its checkpoints. In older years the client had the thread."""
    interval = SETTINGS["CHECKPOINT_INTERVAL"]

    def repeat():
        while True:
            with suppress(Exception):  # Redis is away, or still saves
                rds.checkpoint()
            time.sleep(interval)

    if os.path.exists("checkpoint.py"):
        create = load("checkpoint", "create_checkpoints")
        with step("The client's call to create_checkpoints() failed"):
            create(rds, interval)
    elif OLDER and hasattr(rds, "checkpoint"):
        threading.Thread(target=repeat, daemon=True).start()


def restart(rds):
    """Let the submission restart Redis. In older years it also takes ports, for Raft only."""
    if hasattr(rds, "restart"):
        taken = inspect.signature(rds.restart).parameters
        ports = [-1 for name in taken if name in ("down_port", "instance_port")]
        ask(rds, "restart", SETTINGS["REDIS_DOWNTIME"], *ports)


def main():
    sys.path[0] = os.getcwd()
    del sys.argv[1:]
    kind = load("worker", "WcWorker")
    storage = load("myrds" if OLDER and os.path.exists("myrds.py") else "mrds", "MyRedis")
    logging.basicConfig(filename=SETTINGS["LOGFILE"], filemode="w", level=logging.INFO, force=True)
    with step("The client could not create a MyRedis instance"):
        rds = storage()
    files = sorted(filter(os.path.isfile, glob.glob(SETTINGS["DATA_PATH"], recursive=True)))
    (stream if FAULT == "stream" else batch)(kind, rds, files)
    top = ask(rds, "top", 3)
    with step("MyRedis.top() must return (bytes, count) pairs"):
        lines = [f"{word.decode()}: {int(count)}" for word, count in top]
    print(*lines, sep="\n")


if __name__ == "__main__":
    main()
