"""Report the results of `scripts/cut_sets` as JSON, plain text or Markdown."""

from __future__ import annotations

import time
from collections.abc import Iterable
from dataclasses import asdict, dataclass, field
from statistics import median
from typing import Any

from faultline.experiments.experiment_runner import machine
from faultline.faults.network.topology import Cut
from provision.reporting.printer import AnyResult
from provision.reporting.result import Result

EXACT, INEXACT, UNKNOWN = "exact", "not exact", "unknown"
COMMAND = "scripts/cut_sets"
MEDIANS = """
The last four columns are medians. They show how many splits were counted before the partition, how
many remained when it started, and how long the partition and the whole trial lasted.

| blocked links | sets | exact | mid-job | counted | remaining | partition (s) | total (s) |
| ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: |"""


@dataclass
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
    def problem(self) -> str:
        """The reason why the trial failed or was inconclusive, or "" if it passed."""
        if self.verdict != EXACT or self.in_the_middle:
            return self.reason
        return "no job was in progress when the links were blocked"


def words(links: Iterable[Cut]) -> str:
    """Format links for `fab partition --links`, such as h1:h1,h2:h3."""
    return ",".join(f"{a}:{b}" for a, b in sorted(links))


@dataclass
class Coverage:
    """The trials that have been run so far.

    ``chosen_sets`` is the number of link sets to test, and ``chosen`` describes how they were
    selected.
    """

    chosen_sets: int
    chosen: str
    seed: int
    trials: list[Trial] = field(default_factory=list)
    began: float = field(default_factory=time.monotonic)

    @property
    def failed(self) -> list[Trial]:
        return [trial for trial in self.trials if trial.problem]

    def result(self) -> AnyResult:
        """Return the overall result of the trials.

        The result is a failure if any count was wrong, or unknown if some sets of links remain
        untested.
        """
        found = self.as_dict()
        if found["not_exact"]:
            return Result(found, failed="At least one set of links produced incorrect counts.")
        is_covered = found["run"] - len(self.failed) == self.chosen_sets
        return Result(found, unknown="" if is_covered else "Some sets of links were not tested.")

    def as_dict(self) -> dict[str, Any]:
        verdicts = [trial.verdict for trial in self.trials]
        return {
            "sets": self.chosen_sets,
            "chosen": self.chosen,
            "seed": self.seed,
            "run": len(verdicts),
            "exact": verdicts.count(EXACT),
            "not_exact": verdicts.count(INEXACT),
            "unknown": verdicts.count(UNKNOWN),
            "in_the_middle": sum(trial.in_the_middle for trial in self.trials),
            "retried": sum(trial.tries - 1 for trial in self.trials),
            "long": sum(trial.is_long for trial in self.trials),
            "takeovers": sum(trial.takeovers for trial in self.trials),
            "adoptions": sum(trial.adoptions for trial in self.trials),
            "seconds": round(time.monotonic() - self.began, 1),
            "by_links": [
                _row(count, [trial for trial in self.trials if len(trial.links) == count])
                for count in sorted({len(trial.links) for trial in self.trials})
            ],
            "trials": [
                asdict(trial) | {"in_the_middle": trial.in_the_middle} for trial in self.trials
            ],
        }


def _row(links: int, trials: list[Trial]) -> dict[str, Any]:
    """Build a table row that summarizes the trials with a given number of blocked links."""
    return {
        "links": links,
        "run": len(trials),
        "exact": sum(trial.verdict == EXACT for trial in trials),
        "in_the_middle": sum(trial.in_the_middle for trial in trials),
    } | {
        key: round(median(getattr(trial, key) for trial in trials), 1)
        for key in ("before", "after", "cut_seconds", "seconds")
    }


def progress(coverage: Coverage) -> str:
    """Format a progress line for the latest trial, including the estimated time remaining."""
    done, trial = len(coverage.trials), coverage.trials[-1]
    left = (coverage.chosen_sets - done) * (time.monotonic() - coverage.began) / done
    return (
        f"{done}/{coverage.chosen_sets}  {words(trial.links)}  {trial.verdict}, {trial.before} "
        f"splits before, {trial.after} after, {trial.seconds:.1f} s; {left / 60:.0f} min left"
    )


def summary(coverage: Coverage) -> list[str]:
    """Summarize the results, with a command to reproduce each failure."""
    texts = [
        "tested {run} of {sets} sets of links in {seconds:.0f} s: {exact} exact,"
        " {not_exact} not exact, {unknown} unknown",
        "partitioned mid-job: {in_the_middle}, retries: {retried}",
        "long partitions: {long}, takeovers: {takeovers}, adoptions: {adoptions}",
    ]
    texts = [text.format_map(coverage.as_dict()) for text in texts]
    for trial in coverage.failed:
        again = f"{COMMAND} --links {words(trial.links)}"
        texts.append(f"{trial.verdict}: {trial.problem}\n  to reproduce: {again}")
        if trial.replay:
            texts[-1] += f"\n  or, on a provisioned cluster: {trial.replay}"
    return texts


def page(coverage: Coverage) -> str:
    """Format the results as a Markdown report."""
    lines = [machine(), f"{coverage.chosen}, seed {coverage.seed}", *summary(coverage)]
    rows = [f"| {' | '.join(map(str, row.values()))} |" for row in coverage.as_dict()["by_links"]]
    title = "# Counts under every combination of blocked links\n"
    return "\n".join([title, *(f"- {line}" for line in lines), MEDIANS, *rows, ""])
