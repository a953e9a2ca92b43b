"""Entry point for `scripts/cut_sets`, which runs a chaos trial for each selected set of links."""

from __future__ import annotations

import argparse
import random
import secrets
import sys
from pathlib import Path
from typing import NamedTuple

from faultline.cluster.dispatch.temporary_cluster import temporary_cluster
from faultline.cluster.faults.network import topology
from faultline.cluster.faults.network.topology import Cuts
from faultline.testing.chaos.cuts import cut_report
from faultline.testing.chaos.cuts.cut_coverage import Coverage
from faultline.testing.chaos.cuts.cut_trials import EXACT, format_links, run_trial
from faultline.testing.chaos.word_count_runs import word_count
from faultline_common.reporting.exit_codes import UsageError, exit_on_error
from faultline_common.reporting.output import handle_output_errors
from faultline_common.reporting.printer import AnyResult, Printer
from faultline_common.reporting.result import Listener
from provision.clusters.named_inventory import open_inventory
from provision.connect.factory import capabilities

#: The temporary cluster's hosts and settings. Short lease and adoption timeouts let a partition
#: outlast both within a few seconds.
HOSTS = ["h1", "h2", "h3"]
TABLES = {"workers": {"per_host": 1, "lease_seconds": 2}, "job": {"adopt_after": 2}}


class Selection(NamedTuple):
    """The sets of links to test, and a description of how they were chosen."""

    sets: list[Cuts]
    description: str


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
    _validate(options)
    hosts = _hosts(options.inventory) if options.inventory else HOSTS
    selection = _named_set(options.links, hosts) if options.links else _random_sets(options, hosts)
    coverage = Coverage(len(selection.sets), selection.description, options.seed)

    if options.inventory:
        _run_trials(options.inventory, selection, coverage, listener, options.keep_going)
    else:
        name = options.name or f"cuts-{secrets.token_hex(3)}"
        listener.say(f"creating temporary cluster {name}")
        with temporary_cluster(name, **TABLES) as cluster:
            try:
                _run_trials(
                    str(cluster.inventory), selection, coverage, listener, options.keep_going
                )
            finally:
                cluster.keeps_files = bool(coverage.failed)  # the summary refers to their runs

    if options.report:
        options.report.write_text(cut_report.page(coverage))
    return coverage.result()


def _validate(options: argparse.Namespace) -> None:
    if options.only is not None and options.only < 1:
        raise UsageError(f"--only must be at least 1, got {options.only}.")
    if options.report and not options.report.absolute().parent.is_dir():
        raise UsageError(f"The parent directory of --report {options.report} does not exist.")


def _hosts(path: str) -> list[str]:
    """Return the inventory's host names. Raises UsageError if the cluster is unsuitable."""
    inventory = open_inventory(path)
    hosts = [host.name for host in inventory.replicas]
    is_suitable = len(hosts) in (2, 3) and len(hosts) == len(inventory.hosts)
    if not (is_suitable and capabilities(inventory).is_local):
        raise UsageError("--inventory must describe 2 or 3 local hosts, each with a replica.")
    return hosts


def _named_set(names: str, hosts: list[str]) -> Selection:
    """Parse the value of --links. Raises UsageError for an unknown link."""
    by_name = {format_links([link]): link for link in topology.links(hosts)}
    try:
        links = frozenset(by_name[name.strip()] for name in names.split(","))
    except KeyError as error:
        raise UsageError(
            f"Unknown link {error} in --links. Choose from {', '.join(by_name)}."
        ) from None
    return Selection([links], f"--links {names}")


def _random_sets(options: argparse.Namespace, hosts: list[str]) -> Selection:
    """Return the sets that --classes and --only select, in the order that --seed gives."""
    links = topology.links(hosts)
    if options.classes:
        sets = topology.classes(links, hosts)
        description = "one set of each class, up to renaming hosts"
    else:
        sets = list(topology.every_set(links))
        description = "all sets"
    random.Random(options.seed).shuffle(sets)  # noqa: S311 - must be reproducible
    if options.only is not None and options.only < len(sets):
        return Selection(sets[: options.only], f"{options.only} of {len(sets)} ({description})")
    return Selection(sets, description)


def _run_trials(
    inventory: str, selection: Selection, coverage: Coverage, listener: Listener, keep_going: bool
) -> None:
    """Add a trial for each set to ``coverage``. The summary is printed even if interrupted."""
    with word_count(open_inventory(inventory), listener) as runner:
        listener.say(f"testing {coverage.chosen}, shuffled with --seed {coverage.seed}")
        try:
            for links in selection.sets:
                trial = run_trial(runner, links)
                coverage.trials.append(trial)
                listener.say(cut_report.progress(coverage))
                if trial.verdict != EXACT and not keep_going:
                    break
        finally:
            listener.say("\n".join(cut_report.summary(coverage)))


def main() -> None:
    options = _parser().parse_args()
    handle_output_errors()
    printer = Printer(as_json=options.json)
    with exit_on_error(as_json=options.json):
        exit_code = printer.finish(_run(options, printer))
    sys.exit(exit_code)


if __name__ == "__main__":
    main()
