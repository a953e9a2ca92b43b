"""Format the progress and the results of `scripts/cut_sets` as plain text or Markdown."""

from __future__ import annotations

from faultline.cluster.runs.this_machine import describe_machine
from faultline.testing.chaos.cuts.cut_coverage import Coverage
from faultline.testing.chaos.cuts.cut_trials import Trial, format_links

COMMAND = "scripts/cut_sets"
TITLE = "# Counts under every combination of blocked links\n"
MEDIANS = """
The last four columns are medians. They show how many splits were counted before the partition, how
many remained when it started, and how long the partition and the whole trial lasted.

| blocked links | sets | exact | mid-job | counted | remaining | partition (s) | total (s) |
| ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: |"""


def progress(coverage: Coverage) -> str:
    """Format a progress line for the latest trial, including the estimated time remaining."""
    done = len(coverage.trials)
    trial = coverage.trials[-1]
    seconds_left = (coverage.chosen_sets - done) * coverage.elapsed_seconds() / done
    return (
        f"{done}/{coverage.chosen_sets}  {format_links(trial.links)}  {trial.verdict},"
        f" {trial.before} splits before, {trial.after} after, {trial.seconds:.1f} s;"
        f" {seconds_left / 60:.0f} min left"
    )


def summary(coverage: Coverage) -> list[str]:
    """Summarize the results, with a command to reproduce each failure."""
    totals = coverage.totals
    return [
        f"tested {totals.run} of {coverage.chosen_sets} sets of links"
        f" in {coverage.elapsed_seconds():.0f} s:"
        f" {totals.exact} exact, {totals.not_exact} not exact, {totals.unknown} unknown",
        f"partitioned mid-job: {totals.in_the_middle}, retries: {totals.retried}",
        f"long partitions: {totals.long}, takeovers: {totals.takeovers},"
        f" adoptions: {totals.adoptions}",
        *map(_failure, coverage.failed),
    ]


def _failure(trial: Trial) -> str:
    lines = [
        f"{trial.verdict}: {trial.problem}",
        f"  to reproduce: {COMMAND} --links {format_links(trial.links)}",
    ]
    if trial.replay:
        lines.append(f"  or, on a provisioned cluster: {trial.replay}")
    return "\n".join(lines)


def page(coverage: Coverage) -> str:
    """Format the results as a Markdown report."""
    facts = [describe_machine(), f"{coverage.chosen}, seed {coverage.seed}", *summary(coverage)]
    bullets = [f"- {fact}" for fact in facts]
    rows = [f"| {' | '.join(map(str, row))} |" for row in coverage.rows()]
    return "\n".join([TITLE, *bullets, MEDIANS, *rows, ""])
