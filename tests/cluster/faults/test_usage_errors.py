"""Fault commands reject invalid options before they change anything on a host."""

from __future__ import annotations

import os
import re

import pytest

import faultline
from tests.cluster.faults.worker import records

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("faults")]

MAX_CPU = 100 * (os.cpu_count() or 1)
ERRORS = {
    "slow-worker": "one of --cpu and --to",
    "slow-worker --cpu 50 --to 50%": "one of --cpu and --to",
    "slow-worker --to 100": "between 1 and 99, got '100'",
    f"slow-worker --cpu {MAX_CPU + 1}": f"between 1 and {MAX_CPU}",
    "pause-worker --for 0": "--for must be a duration between 100ms and 24h",
    "crash-worker --at lunch": "after-claim",
    "crash-worker --at after-claim --probability 2": "between 0 and 1",
    "crash-worker --at after-claim --probability 0.1 --once": "cannot be used together",
    "crash-worker --at after-claim --off": "--off",
    "kill-worker --every 5": "No such option: --every",
    "kill --process worker --every 5": "only with --process redis",
    "kill-redis --every 0.1": "--every must be a duration between 500ms",
    "kill-redis --off --every 2": "--off can only be combined",
    "kill-redis --host h1,h2": "--host h2 cannot be used",
    "corrupt --process redis --files=": "--files cannot be empty",
    "skew-clock": "exactly one of --back and --forward",
    "skew-clock --back 1h --forward 1h": "exactly one of --back and --forward",
    "skew-clock --back 20000d": "--back must be a duration between 1ms and 18250d",
    "skew-clock --off --back 1h": "--off can only be combined",
    "wipe-redis --yes --host h9": 'no host "h9"',
    "corrupt --process worker": "--process driver",
    "partition --one-way h1 h2": "write lists without spaces",
    "power-cut": 'disk = "2GiB" under [cluster]',
    "fill-disk": 'disk = "2GiB" under [cluster]',
    "stall-disk": 'disk = "2GiB" under [cluster]',
}


@pytest.mark.parametrize("line", ERRORS)
def test_invalid_options_are_rejected(cluster, line):
    with pytest.raises(faultline.Error, match=re.escape(ERRORS[line])) as error:
        faultline.Cluster(cluster.path).run(*line.split())
    assert error.value.exit_code == 2
    assert not records(cluster)
