"""Add up the trials of `scripts/cut_sets`, and decide its exit code."""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from statistics import median
from typing import NamedTuple

from faultline.history.operation import grouped
from faultline.testing.chaos.cuts.cut_trials import EXACT, INEXACT, UNKNOWN, Trial
from faultline_common.reporting.printer import AnyResult
from faultline_common.reporting.result import Result


class Totals(NamedTuple):
    """Counts over some trials. The field names are keys of the JSON output."""

    run: int
    exact: int
    not_exact: int
    unknown: int
    in_the_middle: int
    retried: int
    long: int
    takeovers: int
    adoptions: int

    @classmethod
    def of(cls, trials: Sequence[Trial]) -> Totals:
        verdicts = [trial.verdict for trial in trials]
        mid_job = [trial for trial in trials if trial.in_the_middle]
        long = [trial for trial in trials if trial.is_long]
        return cls(
            run=len(trials),
            exact=verdicts.count(EXACT),
            not_exact=verdicts.count(INEXACT),
            unknown=verdicts.count(UNKNOWN),
            in_the_middle=len(mid_job),
            retried=sum(trial.tries - 1 for trial in trials),
            long=len(long),
            takeovers=sum(trial.takeovers for trial in trials),
            adoptions=sum(trial.adoptions for trial in trials),
        )


class Row(NamedTuple):
    """The trials with one number of blocked links. The last four fields are medians."""

    links: int
    run: int
    exact: int
    in_the_middle: int
    before: float
    after: float
    cut_seconds: float
    seconds: float

    @classmethod
    def of(cls, links: int, trials: Sequence[Trial]) -> Row:
        totals = Totals.of(trials)
        return cls(
            links=links,
            run=totals.run,
            exact=totals.exact,
            in_the_middle=totals.in_the_middle,
            before=round(median(trial.before for trial in trials), 1),
            after=round(median(trial.after for trial in trials), 1),
            cut_seconds=round(median(trial.cut_seconds for trial in trials), 1),
            seconds=round(median(trial.seconds for trial in trials), 1),
        )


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

    @property
    def totals(self) -> Totals:
        return Totals.of(self.trials)

    def elapsed_seconds(self) -> float:
        return time.monotonic() - self.began

    def rows(self) -> list[Row]:
        by_links = grouped(self.trials, lambda trial: len(trial.links))
        return [Row.of(links, by_links[links]) for links in sorted(by_links)]

    def result(self) -> AnyResult:
        """Return a failure if any count was wrong, or unknown if some sets remain untested."""
        answer = self.as_json()
        if self.totals.not_exact:
            return Result(answer, failed="At least one set of links produced incorrect counts.")
        if len(self.trials) - len(self.failed) < self.chosen_sets:
            return Result(answer, unknown="Some sets of links were not tested.")
        return Result(answer)

    def as_json(self) -> dict[str, object]:
        trials = [asdict(trial) | {"in_the_middle": trial.in_the_middle} for trial in self.trials]
        return {
            "sets": self.chosen_sets,
            "chosen": self.chosen,
            "seed": self.seed,
            **self.totals._asdict(),
            "seconds": round(self.elapsed_seconds(), 1),
            "by_links": [row._asdict() for row in self.rows()],
            "trials": trials,
        }
