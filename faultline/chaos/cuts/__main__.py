"""Entry point for `scripts/cut_sets`, which runs a chaos trial for each selected set of links."""

from __future__ import annotations

import argparse
import random
import secrets
import sys
import time
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

from faultline.chaos.cuts import cut_report
from faultline.chaos.cuts.cut_report import EXACT, INEXACT, UNKNOWN, Coverage, Trial, words
from faultline.chaos.scenario import Scenario, Step
from faultline.chaos.scenario_runner import SCENARIO, Runner, trials
from faultline.dispatch.temporary_cluster import own_cluster
from faultline.faults.network import topology
from faultline.faults.network.topology import Cuts, representative
from faultline.history.verdict import INVALID, VALID
from provision.connect.factory import capabilities
from provision.named_inventory import open_inventory
from provision.reporting.exit_codes import CommandError, UsageError
from provision.reporting.output import exit_on_broken_pipe
from provision.reporting.printer import AnyResult, Printer
from provision.reporting.result import Listener

#: Short lease and adoption timeouts let a partition outlast both within a few seconds.
TABLES = {"workers": {"per_host": 1, "lease_seconds": 2}, "job": {"adopt_after": 2}}
TRIES = 3
#: How long a short partition lasts, and how long a long one continues after the lease and adoption
#: timeouts, in seconds.
SHORT, BEYOND = 1.0, 4.0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog=cut_report.COMMAND,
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
        runner = stack.enter_context(trials(inventory, listener))
        listener.say(f"testing {chosen}, shuffled with --seed {options.seed}")
        stack.callback(lambda: listener.say("\n".join(cut_report.summary(coverage))))
        for links in sets:
            coverage.trials.append(trial := _tried(runner, links))
            listener.say(cut_report.progress(coverage))
            if own and trial.problem:
                own.keeps_files = True
            if trial.verdict != EXACT and not options.keep_going:
                break
    if options.report:
        options.report.write_text(cut_report.page(coverage))
    return coverage.result()


def _hosts(path: str) -> list[str]:
    """Return the inventory's host names. Raises UsageError if the cluster is unsuitable."""
    inventory = open_inventory(path)
    hosts = [host.name for host in inventory.replicas]
    if (
        not capabilities(inventory).is_local
        or len(hosts) not in (2, 3)
        or len(hosts) != len(inventory.hosts)
    ):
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


def _tried(runner: Runner, links: Cuts) -> Trial:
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


if __name__ == "__main__":
    typed = _parser().parse_args()
    exit_on_broken_pipe()
    sys.exit(Printer(as_json=typed.json).run(lambda listener: _run(typed, listener)))
