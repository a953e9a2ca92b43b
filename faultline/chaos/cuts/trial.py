"""Test one set of links by blocking them in the middle of a slow job."""

from __future__ import annotations

import time
from dataclasses import replace

from faultline.chaos.cuts.report import EXACT, INEXACT, UNKNOWN, Trial, words
from faultline.chaos.scenario import Scenario, Step
from faultline.chaos.trials import SCENARIO, Runner
from faultline.faults.network.topology import Cuts, representative
from faultline.history.verdict import INVALID, VALID
from provision.reporting.exit_codes import CommandError

TRIES = 3
#: How long a short partition lasts, and how long a long one continues after the lease and adoption
#: timeouts, in seconds.
SHORT, BEYOND = 1.0, 4.0


def tried(runner: Runner, links: Cuts) -> Trial:
    """Block a set of links during a job, retrying if the partition did not start mid-job.

    To save time, most partitions are brief. Sets that differ only in their host names are
    equivalent, so only one set from each such group stays blocked until the leases expire.
    """
    inventory, began = runner.inventory, time.monotonic()
    is_long = links == representative(links, [host.name for host in inventory.hosts])
    seconds, steps = SHORT, [Step(0.0, f"partition --links {words(links)} --for 10m")]
    if is_long:
        expired = max(inventory.workers.lease_seconds, inventory.job.adopt_after) + 1.0
        # Workers only take over splits once the queue is empty, so restore their full speed.
        seconds, steps = expired + BEYOND, [*steps, Step(expired, "restore-worker")]
    for tries in range(1, TRIES + 1):
        trial = Trial(tuple(sorted(links)), tries=tries, is_long=is_long)
        try:
            trial = _played(runner, Scenario("slow-job", seconds, tuple(steps)), trial)
        except CommandError as error:
            trial.reason = str(error)
        if trial.in_the_middle or trial.verdict != EXACT:
            break
    return replace(trial, seconds=time.monotonic() - began)


def _played(runner: Runner, plan: Scenario, trial: Trial) -> Trial:
    found = runner.play(plan, lambda _: None)
    vars(trial).update(found["figures"], job=found["jobs"][0])
    trial.verdict = {VALID: EXACT, INVALID: INEXACT}.get(found["verdict"], UNKNOWN)
    reasons = [*found["findings"].values(), found["failed"], *found["unseen"].values()]
    trial.reason = "; ".join(texts[0] for texts in reasons if texts)
    file = runner.runs.path / found["run"] / SCENARIO
    trial.replay = f"fab chaos --inventory {runner.inventory.path} --schedule {file}"
    return trial
