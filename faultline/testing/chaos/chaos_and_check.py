"""Implementation of `fab chaos` and `fab check`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from random import Random
from typing import TypedDict, cast

from faultline.cluster.faults.kind import HOST
from faultline.cluster.faults.kinds.partition import PARTITION
from faultline.cluster.runs.run_folders import HISTORY, Run, RunError, RunFolders, find_run
from faultline.cluster.runs.violation_context import describe_violation
from faultline.history import operation as history
from faultline.history.availability import AVAILABILITY, with_availability
from faultline.history.checker import judge
from faultline.history.circumstances import Circumstances
from faultline.history.findings import Finding
from faultline.history.modeling.model_runner import ModelClass
from faultline.history.modeling.named_model import import_model
from faultline.history.verdict import INVALID, VALID, Verdict
from faultline.testing.chaos import fault_choices, run_messages
from faultline.testing.chaos.chaos_options import ChaosOptions
from faultline.testing.chaos.copies.pool import ClusterPool
from faultline.testing.chaos.judgement import CheckedRun, Judgement, judgement_of, lines
from faultline.testing.chaos.run_series import SavedRun, play_series, repeating, shrink_run
from faultline.testing.chaos.scenario import NONE, ON_ACK, SMALLEST, WORKLOADS, Scenario
from faultline.testing.chaos.seeds import random_plans
from faultline.testing.chaos.swarm import Swarm
from faultline.testing.chaos.word_count_check import CountHistory
from faultline.testing.chaos.word_count_runs import WordCount, judgement_in, word_count
from faultline.testing.chaos.written_scenarios import load_written, rehearse
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.result import Listener, Result, Verbatim
from provision.connect.factory import capabilities
from provision.inventory.schema import Inventory
from provision.inventory.units import TextOption, one_of

#: The default length of a run, and of a fault, in seconds.
RUN_SECONDS = 60.0
INTERVAL = 5.0
#: Shrinking may take this many times as long as the run that failed.
SHRINK_FACTOR = 20


class ChaosResult(TypedDict):
    """The result of `fab chaos`."""

    #: The verdict on each run, in the order in which they started.
    runs: list[Judgement]


class RecheckResult(CheckedRun):
    """The result of checking a recorded run again.

    `run`, `verdict`, `reason`, `witness` and `evidence` are always present. The other keys are only
    present for chaos runs.
    """


def chaos(
    inventory: Inventory,
    listener: Listener,
    options: ChaosOptions,
    *,
    workload: TextOption,
    inputs: TextOption,
) -> Result[ChaosResult]:
    """Run a chaos test without clients of your own."""
    fault_choices.choices(inventory, options.faults)  # rejects a bad name before anything else
    workloads = WORKLOADS if inventory.cluster.counting else (NONE,)
    chosen_workload = one_of(*workloads).option("--workload", workload or workloads[0])

    if written := load_written(inventory, options, workloads):
        _require_agreement(written, options.seconds, workload, options.faults)
        _require_suitable_input(inventory, written.workload, inputs)
        _require_runnable_steps(inventory, written, options)
        chosen_workload = written.workload
        plans = repeating(written, inventory, is_replay=bool(options.replay))
    else:
        _require_suitable_input(inventory, chosen_workload, inputs)
        if not options.faults:
            _warn_of_skipped_faults(inventory, listener)
        swarm = workload_swarm(inventory, chosen_workload, options)
        plans = random_plans(swarm, options, Random())  # noqa: S311

    # Without a workload, only the original cluster has the user's own clients and data.
    cluster_count = options.jobs or (1 if chosen_workload == NONE else None)
    judgements = {}
    with (
        word_count(inventory, listener, inputs) as jobs,
        ClusterPool(jobs, cluster_count, listener) as pool,
    ):
        for run in play_series(pool, plans, options.runs, listener):
            judgements[run.number] = _shrink_and_report(pool, jobs, run, options)
    return _result([judgements[number] for number in sorted(judgements)])


def workload_swarm(inventory: Inventory, workload: str, options: ChaosOptions) -> Swarm:
    """Apply the user's options. Raises UsageError if a fault cannot take effect."""
    return Swarm(
        inventory,
        fault_choices.kinds_for_workload(inventory, options.faults, is_idle=workload == NONE),
        seconds=options.seconds or RUN_SECONDS,
        interval=options.interval or INTERVAL,
        intensity=options.intensity,
        workload=workload,
    )


def _shrink_and_report(
    pool: ClusterPool, jobs: WordCount, run: SavedRun, options: ChaosOptions
) -> Judgement:
    """Shrink a run if it is invalid, and then print and return its judgement."""
    if run.played.is_invalid and options.shrinks:
        time_limit = round(SHRINK_FACTOR * run.seconds)
        run = shrink_run(pool, run, time_limit, pause=INTERVAL, listener=jobs.listener)

    judgement = judgement_in(run.played)
    if run.shrunk is not None:
        judgement["smallest"] = str(run.path / SMALLEST)
    judgement["seed"] = run.seed

    if jobs.listener.is_person:
        _print_judgement(jobs, run, judgement)
    return judgement


def _print_judgement(jobs: WordCount, run: SavedRun, judgement: Judgement) -> None:
    listener = jobs.listener
    listener.say("\n".join(lines(judgement)))
    if run.shrunk is not None:
        listener.say(run_messages.smallest_scenario(run.shrunk))
    for line in describe_violation(jobs.runs.find(judgement["run"])):
        listener.say(Verbatim(line))
    listener.say(Verbatim(run_messages.timeline_hint(Path(run.path.name))))


def _result(judgements: list[Judgement]) -> Result[ChaosResult]:
    """Return a result whose exit code is that of the worst run."""
    failed = [run for run in judgements if run["verdict"] != VALID]
    violations = [run["reason"] for run in failed if run["verdict"] == INVALID]
    worst = Verdict.of(violations, [run["reason"] for run in failed])
    report = [line for run in failed for line in lines(run)]
    result = worst.result(ChaosResult(runs=judgements), report)
    return replace(result, text=())  # already printed after each run


def _require_agreement(
    written: Scenario, seconds: float | None, workload: TextOption, faults: Sequence[str]
) -> None:
    """Raise UsageError if an option contradicts the scenario of --schedule or --replay."""
    injected = _faults_to_allow(written, faults)
    if seconds is not None and seconds != written.seconds:
        raise _mismatch("--duration", f"lasts {written.seconds:g} s")
    if workload and workload != written.workload:
        raise _mismatch("--workload", f"runs {written.workload!r}")
    if faults and not injected.issubset(faults):
        raise _mismatch("--faults", f"injects {', '.join(sorted(injected))}")


def _faults_to_allow(written: Scenario, faults: Sequence[str]) -> set[str]:
    """Return the names that the --faults values, ``faults``, must include to match a scenario."""
    names = {step.fault_name(faults) for step in written.steps if not step.is_end}
    # Delay, loss and reset are variants of a partition, so naming one of them allows partitions.
    if any(kind.drawn_as in faults for kind in fault_choices.LINK_FAULTS):
        names.discard(PARTITION.drawn_as)
    return names


def _mismatch(option: str, fact: str) -> UsageError:
    return UsageError(
        f"{option} does not match the scenario, which {fact}. Leave out {option}, or edit the"
        " scenario."
    )


def _require_runnable_steps(inventory: Inventory, written: Scenario, options: ChaosOptions) -> None:
    """Rehearse the steps of --schedule or --replay, unless they are known to work."""
    if any(step.event and step.event.option == ON_ACK for step in written.steps):
        raise UsageError(f"{ON_ACK} waits for your clients, so it needs chaos(clients=...).")

    if options.schedule:
        rehearse(str(inventory.path), written.steps, options.schedule)
    elif not capabilities(inventory).has_firewall:
        # A replay's steps have run before, but they may need a firewall.
        rehearse(str(inventory.path), written.steps, str(options.replay))


def _require_suitable_input(inventory: Inventory, workload: str, inputs: TextOption) -> None:
    if workload == NONE and inputs:
        raise UsageError(
            f"--input cannot be used with the workload {NONE!r}, which counts nothing."
        )
    if workload != NONE and not inputs and not capabilities(inventory).is_local:
        raise UsageError("--input is required with SSH hosts. Use files that exist on every host.")


def _warn_of_skipped_faults(inventory: Inventory, listener: Listener) -> None:
    for kind, why in fault_choices.refusals(inventory, fault_choices.DEFAULT_KINDS).items():
        if kind.program != HOST:  # disk faults are opt-in, so they need no warning
            listener.warn(f"Skipping {kind.drawn_as} faults. {why}")


def check(
    open_inventory: Callable[[], Inventory], name: TextOption, model_name: str | None = None
) -> Result[RecheckResult]:
    """Check a recorded run again. The default is the latest run that has a history."""
    run = find_run(name, open_inventory) if name else _latest(open_inventory())
    recorded = _read_history(run)
    if run.facts["kind"] == "history":
        model = None if model_name is None else import_model(model_name)
        return _check_clients(run, recorded, model)
    if model_name is not None:
        raise UsageError(f"--model needs a history of clients, but {run.name} is not one.")

    counts = CountHistory(history.read(recorded, HISTORY))
    verdict = counts.judge(Circumstances(**run.facts["given"]))
    verdict = verdict.with_notes(map(Finding.note, run.facts["notes"]))
    judgement = judgement_of(run.name, counts, verdict, run.facts["programs"])
    report = ["\n".join(lines(judgement)), *map(Verbatim, describe_violation(run))]
    return verdict.result(judgement, report)


def _read_history(run: Run) -> str:
    try:
        with RunFolders(run.path).as_owner():
            return run.read_history()
    except RunError:
        raise RunError(f"{run.name} is not a chaos run (it has no {HISTORY}).") from None


def _check_clients(run: Run, recorded: str, model: ModelClass | None) -> Result[RecheckResult]:
    operations = history.read(recorded, HISTORY)
    verdict = judge(operations, model=model, **run.facts["given"])
    availability = run.facts.get(AVAILABILITY) or run.saved_verdict.get(AVAILABILITY)
    verdict = with_availability(verdict, operations, availability)
    report = [f"{run.name}: {verdict}"]
    if verdict.verdict == INVALID:
        # The saved verdict may have been reached with another model, or with none.
        new_verdict = verdict.as_json() if model else None
        report += map(Verbatim, describe_violation(run, new_verdict))
    return verdict.result(cast(RecheckResult, {"run": run.name, **verdict.as_json()}), report)


def _latest(inventory: Inventory) -> Run:
    """Return the last run to be recorded that has a history. Raises RunError if there is none."""
    all_runs = RunFolders(inventory.runs.folder).all()
    if runs := [run for run in all_runs if run.facts["kind"] in ("chaos", "history")]:
        return max(runs, key=_recording_time)

    if all_runs:
        raise RunError(
            "None of the recorded runs has a history of operations to check. Run `fab chaos` or"
            " `fab record-history` to record one, or `fab verify` to check a job's counts."
        )
    raise RunError("There are no runs to check. Run `fab chaos` or `fab record-history` first.")


def _recording_time(run: Run) -> float:
    """Return when a run was recorded. `fab record-history` may do so long after it began."""
    return float(run.facts["recorded"]) if run.kind == "history" else run.start
