"""The operations of `chaos` and `check`."""

from __future__ import annotations

import json
import secrets
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, TypedDict

from faultline.chaos import checkers, scenario
from faultline.chaos.rehearsal import rehearse
from faultline.chaos.run import Run
from faultline.chaos.scenario import NONE, WORKLOADS, Scenario, Step
from faultline.control.formats import plural
from faultline.control.runs.folder import HISTORY, VERDICT, RunError, RunFolders
from faultline.control.runs.folder import Run as RecordedRun
from faultline.experiments import text
from faultline.history import operation as history
from faultline.history.judges import judge
from faultline.history.recording import History
from faultline.history.shrinking import shrink
from provision.build.cache import version
from provision.connect.factory import abilities
from provision.exit_codes import UsageError
from provision.inventory.model import Inventory
from provision.inventory.units import Typed, one_of
from provision.result import Listener, Result
from provision.text_file import read_text

SCENARIO, SMALLEST = "scenario.toml", "smallest.toml"
SCENARIOS = Path(__file__).with_name("scenarios")
#: Size of the generated text of each workload: megabytes and files.
TEXT = {"job": (20, 60), "stream": (0.2, 200), "map-reduce": (5, 30)}
#: Maximum number of findings to print for each checker.
SHOWN = 5


class Judgements(TypedDict):
    runs: list[dict[str, Any]]


def chaos(
    inventory: Inventory,
    listener: Listener,
    *,
    seconds: float,
    first: int,
    workload: Typed,
    faults: list[str],
    interval: float,
    intensity: int,
    times: int,
    schedule: Typed,
    replay: Typed,
    inputs: Typed,
    no_shrink: bool,
) -> Result[Judgements]:
    """Play ``times`` scenarios, which are drawn by the seeds from ``first`` on, or are written."""
    inventory_path = str(inventory.path)
    kinds = scenario.faults_of(inventory)
    for kind, why in (refusals := scenario.refusals(inventory)).items():
        if kind in faults:
            raise UsageError(f"--faults {kind}: {why}")
    workloads = WORKLOADS if inventory.cluster.counting else (NONE,)
    draw = partial(
        scenario.draw,
        inventory,
        one_of(*workloads).option("--workload", workload or workloads[0]),
        [one_of(*kinds).option("--faults", kind) for kind in faults or kinds],
        seconds=seconds,
        interval=interval,
        intensity=intensity,
    )
    if schedule and replay:
        raise UsageError("--schedule and --replay exclude each other: choose one")
    run_folders = RunFolders(inventory.runs.folder)
    written = _written(run_folders, schedule, replay, workloads) if schedule or replay else None
    counts = (written.workload if written else workload or workloads[0]) != NONE
    if counts and not inputs and not abilities(inventory).is_local:
        raise UsageError("--input is missing: name files that all hosts have")
    if written and (schedule or not abilities(inventory).has_firewall):
        rehearse(inventory_path, written, schedule or str(replay))
    for kind, why in () if written or faults else refusals.items():
        listener.warn(f"no {kind}s are drawn: {why}")
    judgements = []
    with tempfile.TemporaryDirectory(prefix="faultline-chaos-", dir="/var/tmp") as folder:
        Path(folder).chmod(0o755)  # the workers read the text
        for number in range(times):
            plan = written or draw(seed=first + number)
            pattern = inputs or ""
            if counts and not inputs:
                megabytes, files = TEXT[plan.workload]
                pattern = text.make(Path(folder) / plan.workload, megabytes, (1,) * files)
            with listener.activity(0) as show:
                make_run = partial(
                    Run, inventory_path, inventory, pattern, Path(folder), show,
                    may_change=inputs is None,
                )  # fmt: skip
                play = partial(_play, inventory, run_folders, make_run)
                name, judged = play(plan)
                # What broke the user's own programs may still be in their folders.
                can_repeat = counts and not judged["findings"].get(checkers.READY)
                if judged["verdict"] == checkers.INVALID and can_repeat and not no_shrink:
                    smallest = _smallest(plan, play, show)
                    run_folders.write(name, {SMALLEST: smallest.dump()})
                    judged["smallest"] = f"{run_folders.path}/{name}/{SMALLEST}"
            judgements.append({"run": name, "seed": None if written else first + number, **judged})
            if listener.is_person:
                listener.say("\n".join(lines(judgements[-1])))
    bad = [one for one in judgements if one["verdict"] != checkers.VALID]
    reason = "\n".join(line for one in bad for line in lines(one))
    is_invalid = any(one["verdict"] == checkers.INVALID for one in bad)
    return Result(Judgements(runs=judgements), (), reason * is_invalid, reason * (not is_invalid))


def check(inventory: Inventory, name: Typed) -> Result[dict[str, Any]]:
    run_folders = RunFolders(inventory.runs.folder)
    run = run_folders.find(name) if name else _latest(run_folders)
    recorded = _file(run_folders, run.name, HISTORY)
    if run.facts["kind"] == "history":
        verdict = judge(history.read(recorded, HISTORY))
        judged, text = verdict.as_json(), f"{run.name}: {verdict}"
    else:
        judged = _judged(recorded)
        text = "\n".join(lines({"run": run.name, **judged}))
    return Result.of_verdict(judged["verdict"], {"run": run.name, **judged}, [text])


def _latest(run_folders: RunFolders) -> RecordedRun:
    """Return the latest run that has a history, not a run of a job. Raises RunError."""
    for run in run_folders.all():
        if run.facts["kind"] in ("chaos", "history"):
            return run
    raise RunError("no run of fab chaos or fab record-history yet")


def _written(
    run_folders: RunFolders, schedule: Typed, replay: Typed, workloads: Sequence[str]
) -> Scenario:
    """Load a scenario: a file, a built-in one, or an earlier run's. Raises UsageError, RunError."""
    if replay:
        return scenario.load(_file(run_folders, replay, SCENARIO), replay, workloads)
    built_in = {path.stem: path for path in SCENARIOS.glob("*.toml")}
    path = built_in.get(str(schedule), Path(str(schedule)))
    try:
        return scenario.load(read_text(path), str(schedule), workloads)
    except OSError as error:
        raise UsageError(
            f"--schedule {schedule}: {error.strerror}; built in are: " + ", ".join(sorted(built_in))
        ) from None


def _file(run_folders: RunFolders, name: str, file: str) -> str:
    run = run_folders.find(name)
    try:
        with run_folders.as_owner():
            return (run.path / file).read_text("utf-8")
    except RunError:
        raise RunError(f"{run.name} is no run of fab chaos: it has no {file}") from None


def _play(
    inventory: Inventory,
    run_folders: RunFolders,
    make_run: Callable[[str, History], Run],
    plan: Scenario,
) -> tuple[str, dict[str, Any]]:
    """Play a scenario, judge it, and write its folder. Return its name and the judgement."""
    began = time.time()
    tag = secrets.token_hex(2)
    recorded = History()
    make_run(f"chaos-{tag}", recorded).play(plan)
    lines = recorded.lines()
    judged = _judged(lines)
    facts = {
        "name": f"chaos-{tag}",
        "kind": "chaos",
        "start": began,
        "end": time.time(),
        "ended": True,
        "inputs": len(judged["jobs"]),
        "figures": {},
        "cluster": inventory.cluster.name,
        "versions": {"faultline": version()},
    }
    files = {
        SCENARIO: plan.dump(),
        HISTORY: lines,
        VERDICT: json.dumps(judged, indent=1),
    }
    return run_folders.add(facts, files, inventory.runs.keep).name, judged


def _judged(text: str) -> dict[str, Any]:
    """Judge a history: the answer of `checkers.judge`, "jobs", "faults", "failed", "reads", and
    "failed_reads".

    "faults" is {kind: number} of those that took effect; "failed" names the steps that did not.
    Raises UsageError if the history is damaged.
    """
    operations = history.read(text, HISTORY)
    faults = checkers.faults(operations)
    reads = [operation for operation in operations if operation.kind == "read"]
    failed = [
        step for step in operations if step.process == "nemesis" and step.result != history.OK
    ]
    return checkers.judge(operations) | {
        "jobs": [operation.of for operation in operations if operation.kind == "start"],
        "faults": dict(Counter(fault.kind for fault in faults if fault.result == history.OK)),
        "failed": [
            f"{step.of}: {(step.value or {}).get('error', 'interrupted')}" for step in failed
        ],
        "reads": sum(read.result == history.OK for read in reads),
        # Clients ask for the jobs of map-reduce before these exist.
        "failed_reads": sum(
            read.result != history.OK and not str(read.value).startswith("no job") for read in reads
        ),
    }


def _smallest(
    failing: Scenario,
    play: Callable[[Scenario], tuple[str, dict[str, Any]]],
    show: Callable[[str], None],
) -> Scenario:
    """Return the smallest part of a scenario that still fails.

    If it fails only sometimes, the result may be larger than necessary.
    """

    def part(steps: Sequence[Step]) -> Scenario:
        last = max((step.at for step in steps), default=0.0)
        seconds = min(failing.seconds, last + scenario.LONGEST)
        return Scenario(failing.workload, seconds, tuple(steps))

    def fails(steps: Sequence[Step]) -> bool:
        show(f"shrinking: does it fail with {plural(len(steps), 'fault')} too?")
        return bool(play(part(steps))[1]["verdict"] == checkers.INVALID)

    return part(shrink(failing.steps, fails))


def lines(judged: dict[str, Any]) -> list[str]:
    faults = ", ".join(f"{number} {kind}" for kind, number in sorted(judged["faults"].items()))
    seed = f" (seed {judged['seed']})" if judged.get("seed") is not None else ""
    reads = plural(judged["reads"], "read") + (
        f" ({judged['failed_reads']:,} more failed)" if judged["failed_reads"] else ""
    )
    has_work = checkers.COUNTS.keys() <= judged["findings"].keys()
    work = f"{plural(len(judged['jobs']), 'job')}, {reads}, " if has_work else ""
    texts = [f"{judged['run']}{seed}: {judged['verdict']}: {work}faults: {faults or 'none'}"]
    texts += [f"  failed {text}" for text in judged["failed"]]
    if judged["failed"] and not faults:
        texts.append("  unknown  no fault took effect, so the run proves nothing")
    for checker, findings in judged["findings"].items():
        unseen = judged["unseen"][checker]
        result = "wrong" if findings else "unknown" if unseen else "right"
        seen = plural(judged["seen"][checker], checkers.CHECKERS[checker][1])
        texts.append(f"  {result:7}  {checker} ({seen})")
        for reasons in (findings, [f"not seen: {reason}" for reason in unseen]):
            texts += [f"           {text}" for text in reasons[:SHOWN]]
            if len(reasons) > SHOWN:
                texts.append(f"           and {len(reasons) - SHOWN} more")
    if "smallest" in judged:
        texts.append(f"smallest scenario that fails: fab chaos --schedule {judged['smallest']}")
    return texts
