"""Print a summary of a job's results on the local replica, for comparison with other systems.

This script runs on a host via `python -c`. Its arguments are the path to wc.json, the job name and
the number of top words. It prints one line of JSON with the number of distinct words, the total
word count, and the top published [word, count] pairs in ZREVRANGE order.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path

from wc.backends.modes import own_replica
from wc.crdt.merged_view import View
from wc.host import config


def main() -> None:
    path, job, maximum = sys.argv[1:]
    cfg = config.load(Path(path))
    replica = own_replica(cfg)
    store = replica.job(job)
    spec = next(spec for spec in replica.registry.jobs() if spec.name == job)
    view = View(spec.origins)
    view.refresh(store)
    top = store.published_top(int(maximum))
    distinct, total = len(view.tally), view.tally.total
    if not distinct:  # The workers wrote directly to the sorted set.
        counts = [count for _, count in store.published()]
        distinct, total = len(counts), sum(counts)
    print(json.dumps({"distinct": distinct, "total": total, "top": top}))


main()
