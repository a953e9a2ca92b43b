"""Play schedules with the user's clients until one of them fails, and shrink it."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from random import Random

from faultline.cluster.commands.command import Command, Options
from faultline.cluster.commands.option_types import Duration
from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline.cluster.runs.run_folders import RunFolders
from faultline.history.availability import AVAILABILITY, HEAL
from faultline.history.recording import LOG
from faultline.history.verdict import UNKNOWN, VALID
from faultline.testing.chaos import run_messages
from faultline.testing.chaos.chaos_options import ChaosOptions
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
from faultline.testing.chaos.seeds import random_plans
from faultline.testing.chaos.swarm import Swarm
from faultline.testing.clients.block import ClientPlan
from faultline.testing.fixture_environment import current_test
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.output import print_text
from faultline_common.reporting.result import Listener
from provision.inventory.schema import Inventory

#: The default length of a run, and of a fault, in seconds.
RUN_SECONDS = 20.0
INTERVAL = 2.5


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
    if verdict.verdict != VALID:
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
        plans = random_plans(swarm, options.chaos, Random())  # noqa: S311
    else:
        plans = repeating(written, workload.inventory, is_replay=bool(options.chaos.replay))
    return _play_until_invalid(workload, plans, options)


def _play_until_invalid(
    workload: UserClients, plans: Plans, options: SearchOptions
) -> list[SavedRun]:
    """Play the plans and return their runs. The first invalid run is shrunk, and is the last."""
    __tracebackhide__ = True
    run_settings = workload.inventory.runs
    interval = options.chaos.interval or INTERVAL
    progress = Progress()
    runs: list[SavedRun] = []

    with RunFolders(run_settings.folder).holding(run_settings.keep):
        for run in play_series(workload, plans, options.chaos.runs, progress):
            verdict = run.played.verdict
            reason = f"\n  reason: {verdict.reason}" if verdict.verdict == UNKNOWN else ""
            progress.say(f"{run.title} is {verdict.verdict}, saved in {run.path}{reason}")
            progress.is_detailed = False
            if run.played.is_invalid:
                shrunk_run = shrink_run(workload, run, options.shrink_seconds, interval, progress)
                return [*runs, shrunk_run]
            runs.append(run)
    progress.say(run_messages.timeline_hint(runs[-1].path))
    return runs


class Progress(Listener):
    """Writes to standard error, which `pytest -s` displays while the test runs."""

    #: The first run shows its stages and steps. After that, one line per run is enough.
    is_detailed = True

    def say(self, text: str) -> None:
        print_text(f"faultline: {text}", sys.stderr, fold=False)

    def activity(self, interval: float = 5.0) -> AbstractContextManager[Show]:
        return nullcontext(self.say) if self.is_detailed else super().activity(interval)


def _swarm(workload: UserClients, options: ChaosOptions) -> Swarm:
    """Apply the user's options. Raises UsageError if a fault is not available."""
    swarm = Swarm(
        workload.inventory,
        kinds_for_clients(workload.inventory, options.faults),
        seconds=options.seconds or RUN_SECONDS,
        interval=options.interval or INTERVAL,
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
