"""Run the word count on the Redis on this machine, which it ERASES first.

Usage: python3 client.py

config.json sets the input files, the number of crashing and slow workers, and Redis's downtime.
"""

import glob
import logging
import multiprocessing
import os
import signal
import sys
import time
from contextlib import suppress

from checkpoint import create_checkpoints
from config import config
from mrds import MyRedis
from worker import WcWorker


def main():
    logging.basicConfig(
        filename=config["LOGFILE"],
        filemode="w",
        level=logging.INFO,
        format="%(asctime)s [%(process)d] %(levelname)s: %(message)s",
    )
    files = sorted(filter(os.path.isfile, glob.glob(config["DATA_PATH"], recursive=True)))
    if not files:
        sys.exit(f"No files match {config['DATA_PATH']}. Check DATA_PATH in config.json.")
    rds = MyRedis()
    for path in files:
        rds.add_file(path)
    workers = [WcWorker() for _ in range(config["N_NORMAL_WORKERS"])]
    workers += [WcWorker(crash=True) for _ in range(config["N_CRASHING_WORKERS"])]
    workers += [WcWorker(slow=True) for _ in range(config["N_SLEEPING_WORKERS"])]

    def stop(*_):
        for worker in workers:
            worker.kill()
        sys.exit(1)

    for worker in workers:
        worker.create_and_run(rds=rds)
    signal.signal(signal.SIGTERM, stop)
    signal.signal(signal.SIGINT, stop)
    create_checkpoints(rds, config["CHECKPOINT_INTERVAL"])
    while rds.is_pending():
        if not multiprocessing.active_children() and rds.is_pending():
            sys.exit("All workers have exited, but there are still files to count.")
        if config["REDIS_DOWNTIME"]:
            rds.restart(downtime=config["REDIS_DOWNTIME"])
        time.sleep(1)
    with suppress(ChildProcessError):  # raised when no children are left
        while True:
            pid, status = os.wait()
            logging.info("worker %d exited with code %d", pid, os.waitstatus_to_exitcode(status))
    for word, count in rds.top(3):
        print(f"{word.decode()}: {int(count)}")


if __name__ == "__main__":
    main()
