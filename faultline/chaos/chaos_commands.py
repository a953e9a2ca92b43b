"""Implementation of `fab chaos` and `fab check`."""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TypedDict, cast

from faultline.chaos import scenario
from faultline.chaos.aftermath import reason
from faultline.chaos.chaos_options import ChaosOptions
from faultline.chaos.checkers import CheckedRun, Judgement, judged, lines
from faultline.chaos.scenario import NONE, WORKLOADS, Scenario
from faultline.chaos.scenario_runner import SCENARIO, trials
from faultline.dispatch.command_line import parse
from faultline.dispatch.core_cluster import CoreCluster
from faultline.faults.fault_call import FaultCall
from faultline.faults.injection import end
from faultline.faults.kind import HOST, LINKS
from faultline.faults.registry import KINDS, ended_by
from faultline.history import operation as history
from faultline.history.availability import AVAILABILITY, with_availability
from faultline.history.checker import judge
from faultline.history.verdict import INVALID, VALID, Verdict
from faultline.runs.moment import moment
from faultline.runs.run_folders import HISTORY, Run, RunError, RunFolders, find_run
from faultline.tasks.command import Error
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.result import Listener, Result, Verbatim
from provision.connect.factory import capabilities
from provision.inventory.schema import Inventory
from provision.inventory.units import TextOption, one_of
from provision.named_inventory import open_inventory
from provision.text_files import read_text

SCENARIOS = Path(__file__).with_name("scenarios")


class Judgements(TypedDict):
    """The result of `fab chaos`."""

    #: The verdict on each run, in the order in which they ran.
    runs: list[Judgement]


class Checked(CheckedRun):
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
) -> Result[Judgements]:
    """Run a chaos test without clients of your own."""
    faults, schedule, replay = options.faults, options.schedule, options.replay
    scenario.require_faults(inventory, faults)
    workloads = WORKLOADS if inventory.cluster.counting else (NONE,)
    draw = partial(
        scenario.draw,
        inventory,
        one_of(*workloads).option("--workload", workload or workloads[0]),
        faults or [*scenario.faults_of(inventory)],
        seconds=options.seconds or 60.0,
        interval=options.interval or 5.0,
        intensity=options.intensity,
    )
    written = load_written(inventory, options, workloads) if schedule or replay else None
    counts = (written.workload if written else workload or workloads[0]) != NONE
    if written:
        _require_agreement(written, options.seconds, workload, faults)
    if inputs and not counts:
        raise UsageError(
            f"--input cannot be used with the workload {NONE!r}, which counts nothing."
        )
    if counts and not inputs and not capabilities(inventory).is_local:
        raise UsageError("--input is required with SSH hosts. Use files that exist on every host.")
    if written and (schedule or not capabilities(inventory).has_firewall):
        rehearse(str(inventory.path), written, schedule or str(replay))
    for kind, why in () if written or faults else scenario.refusals(inventory).items():
        if KINDS[kind].program != HOST:  # disk faults are opt-in, so they need no warning
            listener.warn(f"Skipping {kind} faults. {why}")
    judgements = []
    with trials(inventory, listener, inputs) as runner:
        for number in options.seeds:
            seed = None if written else number
            with listener.activity(0) as show:
                plan = written or draw(seed=number)
                judgement = runner.play(plan, show, shrinks=options.shrinks, seed=seed)
            judgements.append(judgement | {"seed": seed})
            if listener.is_person:
                listener.say("\n".join(lines(judgements[-1])))
                for line in moment(runner.runs.find(judgement["run"])):
                    listener.say(Verbatim(line))
    bad = [one for one in judgements if one["verdict"] != VALID]
    wrong = [one["reason"] for one in bad if one["verdict"] == INVALID]
    worst = Verdict.of(wrong, [one["reason"] for one in bad])
    result = worst.result(Judgements(runs=judgements), [text for one in bad for text in lines(one)])
    return replace(result, text=())  # already printed after each run


def _require_agreement(
    written: Scenario, seconds: float | None, workload: TextOption, faults: list[str]
) -> None:
    """Raise UsageError if an option contradicts the scenario of --schedule or --replay."""
    names = {step.words[0] for step in written.steps if not step.is_end}
    used = {KINDS[name].drawn_as or name for name in names if name in KINDS}
    if any(kind.drawn_as in faults for kind in scenario.LINK_FAULTS):
        used.discard("partition")
    for option, differs, fact in (
        ("--duration", seconds not in (None, written.seconds), f"lasts {written.seconds:g} s"),
        ("--workload", workload and workload != written.workload, f"runs {written.workload!r}"),
        ("--faults", faults and used - {*faults}, f"injects {', '.join(sorted(used))}"),
    ):
        if differs:
            raise UsageError(
                f"{option} does not match the scenario, which {fact}. Leave out {option}, or edit "
                "the scenario."
            )


def check(open_inventory: Callable[[], Inventory], name: TextOption) -> Result[Checked]:
    run = find_run(name, open_inventory) if name else _latest(open_inventory())
    recorded = _file(run, HISTORY)
    if run.facts["kind"] == "history":
        operations, given = history.read(recorded, HISTORY), run.facts.get("given", {})
        arguments = run.facts.get(AVAILABILITY) or run.saved_verdict.get(AVAILABILITY)
        verdict = with_availability(judge(operations, **given), operations, arguments)
        answer, text = {"run": run.name, **verdict.as_json()}, f"{run.name}: {verdict}"
        around = moment(run) if verdict.verdict == INVALID else []
        return verdict.result(cast(Checked, answer), [text, *map(Verbatim, around)])
    found = judged(run.name, recorded)
    report = ["\n".join(lines(found)), *map(Verbatim, moment(run))]
    return Verdict(found["verdict"], found["reason"]).result(found, report)


def _latest(inventory: Inventory) -> Run:
    """Return the latest run that contains a history. Raises RunError if there is none."""
    for run in RunFolders(inventory.runs.folder).all():
        if run.facts["kind"] in ("chaos", "history"):
            return run
    raise RunError("There are no runs to check. Run `fab chaos` or `fab record-history` first.")


def load_written(
    inventory: Inventory, options: ChaosOptions, workloads: Sequence[str], *, clients: bool = False
) -> Scenario:
    """Load a built-in scenario, a scenario file or the scenario from an earlier run.

    Raises UsageError or RunError if the scenario is missing or invalid, or if it comes from a run
    with clients and ``clients`` is not set.
    """
    schedule, replay = options.schedule, options.replay
    if replay:
        run = find_run(replay, lambda: inventory)
        if "test" in run.facts and not clients:
            raise UsageError(
                f"Cannot replay {run.name} without its clients. Use `{replay_command(run)}`."
            )
        return scenario.load(_file(run, SCENARIO), replay, workloads)
    built_in = {path.stem: path for path in SCENARIOS.glob("*.toml")}
    path = built_in.get(str(schedule), Path(str(schedule)))
    try:
        return scenario.load(read_text(path), str(schedule), workloads)
    except OSError as error:
        raise UsageError(
            f"Cannot read the --schedule file {schedule}: {error.strerror}."
            f" Specify a file or a built-in scenario ({', '.join(sorted(built_in))})."
        ) from None


def replay_command(run: Run) -> str:
    """Return the command that replays a run with clients, or the call if it was not a test."""
    if test := run.facts["test"]:
        return shlex.join(["pytest", test, f"--faultline-replay={os.path.relpath(run.path)}"])
    return f"cluster.chaos(clients=..., replay={str(run.path)!r})"


def _file(run: Run, file: str) -> str:
    try:
        with RunFolders(run.path).as_owner():
            return (run.path / file).read_text("utf-8")
    except RunError:
        raise RunError(f"{run.name} is not a chaos run (it has no {file}).") from None


def rehearse(inventory_path: TextOption, scenario: Scenario, name: str) -> None:
    """Dry-run a scenario before injecting any faults. Raises UsageError if a step is invalid."""
    cluster = CoreCluster(inventory_path)
    for number, step in enumerate(scenario.steps, 1):
        try:
            kind = ended_by(step.words)
            if kind is None or kind.name == step.words[0]:
                cluster.run(*step.words, "--dry-run")
                continue
            # Commands that only heal faults have no --dry-run.
            _, options = parse(step.words, cluster.commands())
            if kind.program != LINKS:
                inventory = open_inventory(inventory_path, reaches_hosts=False)
                host, process, worker = map(options.get, ("host", "process", "worker"))
                end(FaultCall(inventory, Listener(), host, process, worker, dry_run=True), kind)
        except (Error, UsageError) as error:
            why = (isinstance(error, Error) and reason(error.answer)) or error
            raise UsageError(f"{name}, step {number}: Cannot run {step.run!r}. {why}") from None
