"""Entry point for `scripts/cut_sets`, which runs a chaos trial for each selected set of links.

The results are reported as JSON, plain text or Markdown.
"""

from __future__ import annotations

import argparse
import random
import secrets
import sys
import time
from collections.abc import Iterable
from contextlib import ExitStack
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from statistics import median
from typing import Any

from faultline.chaos.scenario import SCENARIO, Scenario, Step
from faultline.chaos.word_count_runs import WordCount, word_count
from faultline.dispatch.temporary_cluster import own_cluster
from faultline.experiments.experiment_runner import machine
from faultline.faults.network import topology
from faultline.faults.network.topology import Cut, Cuts, representative
from faultline.history.operation import grouped
from faultline.history.verdict import INVALID, VALID
from faultline_common.reporting.exit_codes import CommandError, UsageError
from faultline_common.reporting.output import handle_output_errors
from faultline_common.reporting.printer import AnyResult, Printer
from faultline_common.reporting.result import Listener, Result
from provision.connect.factory import capabilities
from provision.named_inventory import open_inventory

#: Short lease and adoption timeouts let a partition outlast both within a few seconds.
TABLES = {"workers": {"per_host": 1, "lease_seconds": 2}, "job": {"adopt_after": 2}}
TRIES = 3
#: How long a short partition lasts, and how long a long one continues after the lease and adoption
#: timeouts, in seconds.
SHORT, BEYOND = 1.0, 4.0
EXACT, INEXACT, UNKNOWN = "exact", "not exact", "unknown"
COMMAND = "scripts/cut_sets"
MEDIANS = """
The last four columns are medians. They show how many splits were counted before the partition, how
many remained when it started, and how long the partition and the whole trial lasted.

| blocked links | sets | exact | mid-job | counted | remaining | partition (s) | total (s) |
| ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: |"""


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog=COMMAND,
        description="Test every combination of blocked links between workers and Redis servers. "
        "Each trial blocks one set of links in the middle of a job, then heals the network, "
        "repairs the replicas and verifies every count. With three hosts there are 511 sets, and "
        "each takes about 10 s on two cores. The trials run on a temporary cluster by default.",
        epilog="Exit codes: 0 if all counts are exact, 1 if any are wrong, 2 for a usage error or "
        "an unknown result, 130 if interrupted. Example: scripts/cut_sets --only 40 --seed 7",
    )
    which = parser.add_mutually_exclusive_group()
    which.add_argument(
        "--classes", action="store_true", help="Skip sets that differ only in their host names."
    )
    which.add_argument("--links", help="Test only this set, such as h1:h1,h2:h3.")
    parser.add_argument("--only", type=int, metavar="N", help="Test only N randomly chosen sets.")
    parser.add_argument("--seed", type=int, default=1, help="Seed for shuffling (default: 1).")
    parser.add_argument("--keep-going", action="store_true", help="Continue after a failure.")
    where = parser.add_mutually_exclusive_group()
    where.add_argument("--inventory", help="Use an existing local cluster and leave it running.")
    where.add_argument("--name", help="Name of the temporary cluster (default: random).")
    parser.add_argument("--report", type=Path, metavar="FILE", help="Write a Markdown report.")
    parser.add_argument("--json", action="store_true", help="Print the result as JSON.")
    return parser


def _run(options: argparse.Namespace, listener: Listener) -> AnyResult:
    if options.only is not None and options.only < 1:
        raise UsageError(f"--only must be at least 1, got {options.only}.")
    if options.report and not options.report.absolute().parent.is_dir():
        raise UsageError(f"The parent directory of --report {options.report} does not exist.")
    hosts = _hosts(options.inventory) if options.inventory else ["h1", "h2", "h3"]
    chosen, sets = _chosen_sets(options, hosts)
    coverage = Coverage(len(sets), chosen, options.seed)
    with ExitStack() as stack:
        own = None
        if not options.inventory:
            name = options.name or f"cuts-{secrets.token_hex(3)}"
            listener.say(f"creating temporary cluster {name}")
            own = stack.enter_context(own_cluster(name, **TABLES))
        inventory = open_inventory(str(own.inventory) if own else options.inventory)
        runner = stack.enter_context(word_count(inventory, listener))
        listener.say(f"testing {chosen}, shuffled with --seed {options.seed}")
        stack.callback(lambda: listener.say("\n".join(_summary(coverage))))
        for links in sets:
            coverage.trials.append(trial := _tried(runner, links))
            listener.say(_progress(coverage))
            if own and trial.problem:
                own.keeps_files = True
            if trial.verdict != EXACT and not options.keep_going:
                break
    if options.report:
        options.report.write_text(page(coverage))
    return coverage.result()


def _hosts(path: str) -> list[str]:
    """Return the inventory's host names. Raises UsageError if the cluster is unsuitable."""
    inventory = open_inventory(path)
    hosts = [host.name for host in inventory.replicas]
    is_suitable = len(hosts) in (2, 3) and len(hosts) == len(inventory.hosts)
    if not (is_suitable and capabilities(inventory).is_local):
        raise UsageError("--inventory must describe 2 or 3 local hosts, each with a replica.")
    return hosts


def _chosen_sets(options: argparse.Namespace, hosts: list[str]) -> tuple[str, list[Cuts]]:
    """Select the sets of links to test, and return (description, sets).

    Raises UsageError for an unknown link.
    """
    if options.links:
        by_name = {f"{a}:{b}": (a, b) for a, b in topology.links(hosts)}
        try:
            links = frozenset(by_name[name.strip()] for name in options.links.split(","))
        except KeyError as error:
            raise UsageError(
                f"Unknown link {error} in --links. Choose from {', '.join(by_name)}."
            ) from None
        return f"--links {options.links}", [links]
    choice, sets = "all sets", list(topology.every_set(topology.links(hosts)))
    if options.classes:
        choice = "one set of each class, up to renaming hosts"
        sets = topology.classes(topology.links(hosts), hosts)
    random.Random(options.seed).shuffle(sets)  # noqa: S311 - must be reproducible
    if options.only is not None and options.only < len(sets):
        return f"{options.only} of {len(sets)} ({choice})", sets[: options.only]
    return choice, sets


def _tried(runner: WordCount, links: Cuts) -> Trial:
    """Block a set of links during a job, retrying if the partition did not start mid-job.

    To save time, most partitions are brief. Sets that differ only in their host names are
    equivalent, so only one set from each such group stays blocked until the leases expire.
    """
    inventory, began = runner.inventory, time.monotonic()
    is_long = links == representative(links, [host.name for host in inventory.hosts])
    seconds, steps = SHORT, [Step(0.0, f"partition --links {_words(links)} --for 10m")]
    if is_long:
        expired = max(inventory.workers.lease_seconds, inventory.job.adopt_after) + 1.0
        # Workers only take over splits once the queue is empty, so restore their full speed.
        seconds, steps = expired + BEYOND, [*steps, Step(expired, "restore-worker")]
    for tries in range(1, TRIES + 1):
        trial = Trial(tuple(sorted(links)), tries=tries, is_long=is_long)
        try:
            _play(runner, Scenario("slow-job", seconds, tuple(steps)), trial)
        except CommandError as error:
            trial.reason = str(error)
        if trial.in_the_middle or trial.verdict != EXACT:
            break
    return replace(trial, seconds=time.monotonic() - began)


def _play(runner: WordCount, plan: Scenario, trial: Trial) -> None:
    found = runner.play(plan, lambda _: None)
    vars(trial).update(found["figures"], job=found["jobs"][0])
    trial.verdict = {VALID: EXACT, INVALID: INEXACT}.get(found["verdict"], UNKNOWN)
    reasons = [*found["findings"].values(), found["failed"], *found["unseen"].values()]
    trial.reason = "; ".join(texts[0] for texts in reasons if texts)
    file = runner.runs.path / found["run"] / SCENARIO
    trial.replay = f"fab chaos --inventory {runner.inventory.path} --schedule {file}"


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


def _words(links: Iterable[Cut]) -> str:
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
        by_links = grouped(self.trials, lambda trial: len(trial.links))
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
            "by_links": [_row(links, by_links[links]) for links in sorted(by_links)],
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


def _progress(coverage: Coverage) -> str:
    """Format a progress line for the latest trial, including the estimated time remaining."""
    done, trial = len(coverage.trials), coverage.trials[-1]
    left = (coverage.chosen_sets - done) * (time.monotonic() - coverage.began) / done
    return (
        f"{done}/{coverage.chosen_sets}  {_words(trial.links)}  {trial.verdict}, {trial.before} "
        f"splits before, {trial.after} after, {trial.seconds:.1f} s; {left / 60:.0f} min left"
    )


def _summary(coverage: Coverage) -> list[str]:
    """Summarize the results, with a command to reproduce each failure."""
    texts = [
        "tested {run} of {sets} sets of links in {seconds:.0f} s: {exact} exact,"
        " {not_exact} not exact, {unknown} unknown",
        "partitioned mid-job: {in_the_middle}, retries: {retried}",
        "long partitions: {long}, takeovers: {takeovers}, adoptions: {adoptions}",
    ]
    texts = [text.format_map(coverage.as_dict()) for text in texts]
    for trial in coverage.failed:
        again = f"{COMMAND} --links {_words(trial.links)}"
        texts.append(f"{trial.verdict}: {trial.problem}\n  to reproduce: {again}")
        if trial.replay:
            texts[-1] += f"\n  or, on a provisioned cluster: {trial.replay}"
    return texts


def page(coverage: Coverage) -> str:
    """Format the results as a Markdown report."""
    lines = [machine(), f"{coverage.chosen}, seed {coverage.seed}", *_summary(coverage)]
    rows = [f"| {' | '.join(map(str, row.values()))} |" for row in coverage.as_dict()["by_links"]]
    title = "# Counts under every combination of blocked links\n"
    return "\n".join([title, *(f"- {line}" for line in lines), MEDIANS, *rows, ""])


if __name__ == "__main__":
    typed = _parser().parse_args()
    handle_output_errors()
    sys.exit(Printer(as_json=typed.json).run(lambda listener: _run(typed, listener)))
