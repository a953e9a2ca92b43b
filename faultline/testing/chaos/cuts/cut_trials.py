"""Block one set of links in the middle of a job, and check the job's counts."""

from __future__ import annotations

import shlex
import time
from collections.abc import Iterable
from dataclasses import dataclass, replace

from faultline.cluster.faults.network.topology import Cut, Cuts, representative
from faultline.history.findings import INVALID, VALID
from faultline.testing.chaos.judgement import Judgement
from faultline.testing.chaos.scenario import SCENARIO, Scenario, Step
from faultline.testing.chaos.word_count_runs import WordCount
from faultline_common.reporting.exit_codes import CommandError
from provision.inventory.schema import Inventory

#: The verdicts of a trial.
EXACT = "exact"
INEXACT = "not exact"
UNKNOWN = "unknown"
TRIES = 3
#: How long a short partition lasts.
SHORT_SECONDS = 1.0
#: How long a long partition continues after the lease and adoption timeouts.
EXTRA_SECONDS = 4.0


@dataclass(frozen=True)
class Trial:
    """The result of blocking one set of links.

    - ``before``: the number of splits applied before the partition.
    - ``after``: the number of splits remaining when the partition started.
    - ``is_long``: whether the partition lasted long enough for leases to expire and for hosts to
      take over each other's splits.
    - ``replay``: a command that reproduces the trial.
    """

    links: tuple[Cut, ...]
    job: str = ""
    verdict: str = UNKNOWN
    reason: str = ""
    splits: int = 0
    before: int = 0
    after: int = 0
    cut_seconds: float = 0.0
    seconds: float = 0.0
    tries: int = 1
    is_long: bool = False
    takeovers: int = 0
    adoptions: int = 0
    replay: str = ""

    @property
    def in_the_middle(self) -> bool:
        return self.before > 0 and self.after > 0

    @property
    def missed_the_job(self) -> bool:
        """True if the counts are exact, but prove nothing because of the partition's timing."""
        return self.verdict == EXACT and not self.in_the_middle

    @property
    def problem(self) -> str:
        """The reason why the trial failed or was inconclusive, or "" if it passed."""
        if self.missed_the_job:
            return "no job was in progress when the links were blocked"
        return self.reason


def format_links(links: Iterable[Cut]) -> str:
    """Format links for `fab partition --links`, such as h1:h1,h2:h3."""
    return ",".join(f"{source}:{target}" for source, target in sorted(links))


def run_trial(runner: WordCount, links: Cuts) -> Trial:
    """Block a set of links during a job, retrying if the partition did not start mid-job.

    To save time, most partitions are brief. Sets that differ only in their host names are
    equivalent, so only one set from each such group stays blocked until the leases expire.
    """
    began = time.monotonic()
    is_long = links == representative(links, [host.name for host in runner.inventory.hosts])
    scenario = _scenario(runner.inventory, links, is_long=is_long)
    trial = _play(runner, scenario, links)
    tries = 1
    while trial.missed_the_job and tries < TRIES:
        trial = _play(runner, scenario, links)
        tries += 1
    return replace(trial, tries=tries, is_long=is_long, seconds=time.monotonic() - began)


def _scenario(inventory: Inventory, links: Cuts, *, is_long: bool) -> Scenario:
    partition = Step(0.0, f"partition --links {format_links(links)} --for 10m")
    if not is_long:
        return Scenario("slow-job", SHORT_SECONDS, (partition,))
    expired = max(inventory.workers.lease_seconds, inventory.job.adopt_after) + 1.0
    # Workers only take over splits once the queue is empty, so restore their full speed.
    restore = Step(expired, "restore-worker")
    return Scenario("slow-job", expired + EXTRA_SECONDS, (partition, restore))


def _play(runner: WordCount, scenario: Scenario, links: Cuts) -> Trial:
    try:
        judgement = runner.play(scenario, lambda _: None)
    except CommandError as error:
        return Trial(tuple(sorted(links)), reason=str(error))
    figures = judgement["figures"]  # empty if the job did not finish
    schedule = runner.runs.path / judgement["run"] / SCENARIO
    return Trial(
        tuple(sorted(links)),
        job=judgement["jobs"][0],
        verdict={VALID: EXACT, INVALID: INEXACT}.get(judgement["verdict"], UNKNOWN),
        reason=_first_reasons(judgement),
        splits=int(figures.get("splits", 0)),
        before=int(figures.get("before", 0)),
        after=int(figures.get("after", 0)),
        cut_seconds=figures.get("cut_seconds", 0.0),
        takeovers=int(figures.get("takeovers", 0)),
        adoptions=int(figures.get("adoptions", 0)),
        replay=shlex.join(
            ["fab", "chaos", "--inventory", str(runner.inventory.path), "--schedule", str(schedule)]
        ),
    )


def _first_reasons(judgement: Judgement) -> str:
    """Join the first violation and first gap of each check, and the first step that failed."""
    groups = [*judgement["findings"].values(), judgement["failed"], *judgement["unseen"].values()]
    reasons = "; ".join(group[0] for group in groups if group)
    if not reasons and judgement["verdict"] != VALID:  # the reason belongs to no single check
        return judgement["reason"]
    return reasons
