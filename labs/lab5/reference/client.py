"""One host's driver, which counts its files, repairs the replicas and prints the top words.

Usage: python3 client.py 'data/*.csv' THIS_HOST OTHER_HOST...

To try it on one machine, start a server for each of 127.0.0.1, 127.0.0.2 and 127.0.0.3 with
`redis-server --bind ADDRESS --save ''`.
"""

import glob
import multiprocessing
import sys
import time

from mrds import AvailableRedis
from worker import WcWorker

WORKERS = 2


def main(pattern, ips):
    if not (files := sorted(glob.glob(pattern, recursive=True))):
        sys.exit(f"No files match {pattern}.")
    rds = AvailableRedis(ips)
    for path in files:
        rds.add_file(path)
    for _ in range(WORKERS):
        WcWorker().create_and_run(rds=rds)
    while rds.is_pending():
        if not multiprocessing.active_children():
            sys.exit("All workers have exited.")
        time.sleep(0.1)
    for word, count in rds.get_top_words(3, repair=True):
        print(f"{word}: {count}")


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    main(sys.argv[1], sys.argv[2:])
