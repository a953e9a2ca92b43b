"""Play schedules with the user's clients until one of them fails, and shrink it."""

from __future__ import annotations

import math
import sys
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, closing, nullcontext
from dataclasses import replace
from random import Random

from faultline.cluster.commands.command import Command, Options
from faultline.cluster.commands.option_types import Duration
from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline.cluster.runs.run_folders import RunFolders
from faultline.history.availability import AVAILABILITY, HEAL
from faultline.history.recording import LOG
from faultline.history.verdict import UNKNOWN, VALID
from faultline.testing.chaos.chaos_options import ChaosOptions
from faultline.testing.chaos.copies.pool import ClusterPool
from faultline.testing.chaos.fault_choices import kinds_for_clients
from faultline.testing.chaos.nemesis import Show
from faultline.testing.chaos.run_series import Plans, SavedRun, play_series, repeating, shrink_run
from faultline.testing.chaos.search.chaos_arguments import (
    SearchOptions,
    availability_arguments,
    validated_check,
    validated_leader,
    validated_model,
    validated_setup,
)
from faultline.testing.chaos.search.chaos_verdict import ChaosVerdict, conclude
from faultline.testing.chaos.search.client_runs import UserClients
from faultline.testing.chaos.search.pacing import INTERVAL, RUN_SECONDS, interval_of, paced_plans
from faultline.testing.chaos.swarm import Swarm
from faultline.testing.clients.block import ClientPlan
from faultline.testing.fixture_environment import current_test
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.output import print_text
from faultline_common.reporting.result import Listener
from provision.inventory.schema import Inventory

#: How many lines of progress a search prints for its valid runs, and for its unknown ones.
VALID_LINES = 5
UNKNOWN_LINES = 2


def search(
    inventory: Inventory,
    command: Command,
    clients: ClientPlan,
    shrink_for: Duration,
    options: Options,
    arguments: Mapping[str, object],
) -> ChaosVerdict:
    """Run `Cluster.chaos` with clients. ``options`` are the options of the chaos ``command``.

    ``arguments`` holds the arguments that a regression test must repeat. Raises CommandError if the
    test cannot start, or if a client fails.
    """
    __tracebackhide__ = True
    search_options = SearchOptions.parse(command, options, shrink_for)
    workload = UserClients(
        CoreCluster(inventory.path),
        inventory,
        clients,
        leader=validated_leader(arguments.get("leader")),
        setup=validated_setup(arguments.get("setup")),
        model=validated_model(arguments.get("model")),
        check=validated_check(arguments.get("check")),
        availability=availability_arguments(arguments.get(AVAILABILITY), clients),
    )
    if not inventory.programs:
        raise UsageError("Chaos with clients needs [[programs]] in the inventory.")

    runs = _play_schedules(workload, search_options)
    verdict = conclude(runs, arguments, workload.cluster)
    if verdict.verdict == VALID:
        Progress().say(str(verdict))
    else:
        _report_failure(verdict)
    return verdict


def _report_failure(verdict: ChaosVerdict) -> None:
    """Add a failure to the current test's report, or log it if there is no test.

    The test's assertion is not enough, because pytest truncates its message.
    """
    test = current_test()
    if test and verdict.run:
        test.chaos_reports.append(str(verdict))
        test.runs.append(verdict.run)
    else:
        LOG.warning("%s", verdict)


def _play_schedules(workload: UserClients, options: SearchOptions) -> list[SavedRun]:
    """Play the user's schedule if there is one, or else random schedules, and return the runs."""
    __tracebackhide__ = True
    written = options.written_scenario(workload.inventory, has_leader=bool(workload.leader))
    if written is None:
        swarm = _swarm(workload, options.chaos)
        plans = paced_plans(swarm, options.chaos, Random())  # noqa: S311
    else:
        plans = repeating(written, workload.inventory, is_replay=bool(options.chaos.replay))
    return _play_until_invalid(workload, plans, options)


def _play_until_invalid(
    workload: UserClients, plans: Plans, options: SearchOptions
) -> list[SavedRun]:
    """Play the plans and return their runs. The first invalid run is shrunk, and is the last."""
    __tracebackhide__ = True
    run_settings = workload.inventory.runs
    progress = Progress()
    runs: list[SavedRun] = []

    with (
        RunFolders(run_settings.folder).holding(run_settings.keep),
        ClusterPool(workload, options.chaos.jobs, progress) as pool,
    ):
        with closing(play_series(pool, plans, options.chaos.runs, progress)) as series:
            for run in series:
                runs.append(run)
                progress.report(runs, options.chaos.runs, pool.most_at_once)
                if run.played.is_invalid:
                    break

        if run.played.is_invalid:
            interval = options.chaos.interval or interval_of(run.seed or 0)
            runs[-1] = shrink_run(pool, run, options.shrink_seconds, interval, progress)
    return runs


class Progress(Listener):
    """Writes to standard error, which `pytest -s` displays while the test runs."""

    _is_detailed = True  # only the first run shows its stages and steps

    def say(self, text: str) -> None:
        print_text(f"faultline: {text}", sys.stderr, fold=False)

    def activity(self, interval: float = 5.0) -> AbstractContextManager[Show]:  # noqa: ARG002
        return nullcontext(self._show_detail)

    def _show_detail(self, text: str) -> None:
        if self._is_detailed:
            self.say(text)

    def report(self, runs: Sequence[SavedRun], total: int, at_once: int) -> None:
        """Report the run that has just ended, if that still lets the search fit on one screen."""
        self._is_detailed = False
        run = runs[-1]
        verdict = run.played.verdict
        unknown_count = sum(other.played.verdict.verdict == UNKNOWN for other in runs)

        outcome = f"{run.title} is {verdict.verdict}, saved in {run.path}"
        if verdict.verdict == UNKNOWN and unknown_count <= UNKNOWN_LINES:
            self.say(f"{outcome}\n  reason: {verdict.reason}")
        elif run.played.is_invalid or len(runs) == 1:
            self.say(outcome)
        elif len(runs) % math.ceil(total / VALID_LINES) == 0:
            unknown = f", {unknown_count} unknown" if unknown_count else ""
            self.say(
                f"{len(runs)} of {total} runs done in {run.series_seconds:.0f} s,"
                f" up to {at_once} at a time: {len(runs) - unknown_count} valid{unknown}"
            )


def _swarm(workload: UserClients, options: ChaosOptions) -> Swarm:
    """Apply the user's options. Raises UsageError if a fault is not available."""
    swarm = Swarm(
        workload.inventory,
        kinds_for_clients(workload.inventory, options.faults),
        seconds=RUN_SECONDS,  # pacing.py sets these for each run
        interval=INTERVAL,
        intensity=options.intensity,
        has_clients=True,
        has_leader=bool(workload.leader),
    )
    if not workload.availability:
        return swarm

    # An outage can only exceed its limit if nothing else happens for longer than that.
    rest = workload.availability["within"] + 1
    # If the limit applies during a fault, the fault must outlast the limit too.
    applies_during_faults = workload.availability.get("after") != HEAL
    return replace(swarm, rest=rest, hold=rest if applies_during_faults else 0)
