"""Entry point for `scripts/cut_sets`, which runs a chaos trial for each selected set of links."""

from __future__ import annotations

import argparse
import random
import secrets
import sys
from contextlib import ExitStack
from pathlib import Path

from faultline.chaos.cuts import report
from faultline.chaos.cuts.report import EXACT, Coverage
from faultline.chaos.cuts.trial import tried
from faultline.chaos.trials import trials
from faultline.dispatch.temporary_cluster import own_cluster
from faultline.faults.network import topology
from faultline.faults.network.topology import Cuts
from provision.connect.factory import capabilities
from provision.named_inventory import open_inventory
from provision.reporting.exit_codes import UsageError
from provision.reporting.output import exit_on_broken_pipe
from provision.reporting.printer import AnyResult, Printer
from provision.reporting.result import Listener

#: Short lease and adoption timeouts let a partition outlast both within a few seconds.
TABLES = {"workers": {"per_host": 1, "lease_seconds": 2}, "job": {"adopt_after": 2}}


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog=report.COMMAND,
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
        stack.callback(lambda: listener.say("\n".join(report.summary(coverage))))
        for links in sets:
            coverage.trials.append(trial := tried(runner, links))
            listener.say(report.progress(coverage))
            if own and trial.problem:
                own.keeps_files = True
            if trial.verdict != EXACT and not options.keep_going:
                break
    if options.report:
        options.report.write_text(report.page(coverage))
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


if __name__ == "__main__":
    typed = _parser().parse_args()
    exit_on_broken_pipe()
    sys.exit(Printer(as_json=typed.json).run(lambda listener: _run(typed, listener)))
