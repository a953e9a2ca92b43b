"""scripts/soak --simulate: run the simulation with consecutive seeds until time runs out."""

from __future__ import annotations

import itertools
import secrets
import sys
import time
from contextlib import suppress

from faultline_common.reporting.exit_codes import handle_interruptions
from tests import random_examples
from tests.soak.options import options
from tests.wc.stepping.cluster import stepped_cluster
from tests.wc.stepping.schedules import Schedules, simulate

#: The number of schedules for each seed. The time limit is checked after each seed.
RUNS = 100


def soak(first_seed: int, seconds: float, runs: int = RUNS) -> None:
    """Run seeds until time runs out, and print a line for each. A failure raises an exception."""
    began, schedules = time.monotonic(), 0

    def new() -> Schedules:
        nonlocal schedules
        schedules += 1
        return Schedules(cluster)

    with stepped_cluster() as cluster:
        for seed in itertools.count(first_seed):
            simulate(new, runs, seed)
            elapsed = time.monotonic() - began
            total = f"{schedules:,} schedules in {elapsed:.0f} s"
            print(f"seed {seed} passed ({total}, {3600 * schedules / elapsed:,.0f} per hour)")
            if elapsed >= seconds:
                return


if __name__ == "__main__":
    given = options()
    sys.stdout.reconfigure(line_buffering=True)
    handle_interruptions()
    random_examples.configure()
    with suppress(KeyboardInterrupt):
        soak(secrets.randbits(32) if given.seed is None else given.seed, given.seconds)
