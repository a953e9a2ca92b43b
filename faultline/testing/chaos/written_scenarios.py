"""Load the scenario of `--schedule` or `--replay`, and try its steps before the run starts."""

from __future__ import annotations

import math
import os
import shlex
from collections.abc import Sequence
from pathlib import Path

from faultline.cluster.commands.command import Error
from faultline.cluster.dispatch.command_line import parse
from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline.cluster.faults.end_early import end
from faultline.cluster.faults.fault_call import FaultCall
from faultline.cluster.faults.kind import LINKS
from faultline.cluster.faults.registry import ended_by
from faultline.cluster.runs.run_folders import Run, RunError, RunFolders, find_run
from faultline.testing.chaos import scenario
from faultline.testing.chaos.aftermath import reason
from faultline.testing.chaos.chaos_options import ChaosOptions
from faultline.testing.chaos.roles import candidates
from faultline.testing.chaos.scenario import ON_ACK, ON_LOG, SCENARIO, SOURCE, Scenario, Step
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.result import Listener
from provision.clusters.named_inventory import open_inventory
from provision.files.text_files import read_text
from provision.inventory.schema import Inventory

SCENARIOS = Path(__file__).with_name("scenarios")


def load_written(
    inventory: Inventory, options: ChaosOptions, workloads: Sequence[str], *, clients: bool = False
) -> Scenario | None:
    """Load a built-in scenario, a scenario file or the scenario of an earlier run, if one is named.

    Raises UsageError or RunError if the scenario is missing or invalid, or if it comes from a run
    with clients and ``clients`` is not set.
    """
    if options.schedule:
        return scenario.load(_read_schedule(options.schedule), options.schedule, workloads)
    if not options.replay:
        return None
    run = find_run(options.replay, lambda: inventory)
    run_had_clients = "test" in run.facts
    if run_had_clients and not clients:
        raise UsageError(
            f"Cannot replay {run.name} without its clients. Use `{replay_command(run)}`."
        )
    return scenario.load(read_run_file(run, SCENARIO), options.replay, workloads)


def _read_schedule(name: str) -> str:
    built_in = {path.stem: path for path in SCENARIOS.glob("*.toml")}
    try:
        return read_text(built_in.get(name, Path(name)))
    except OSError as error:
        raise UsageError(
            f"Cannot read the --schedule file {name}: {error.strerror}."
            f" Specify a file or a built-in scenario ({', '.join(sorted(built_in))})."
        ) from None


def replay_command(run: Run) -> str:
    """Return the command that replays a run with clients, or the call if it was not a test."""
    if test := run.facts["test"]:
        return shlex.join(["pytest", test, f"--faultline-replay={os.path.relpath(run.path)}"])
    return f"cluster.chaos(clients=..., replay={str(run.path)!r})"


def read_run_file(run: Run, file: str) -> str:
    """Return the text of a file that every chaos run has. Raises RunError if it is missing."""
    try:
        with RunFolders(run.path).as_owner():
            return (run.path / file).read_text("utf-8")
    except RunError:
        raise RunError(f"{run.name} is not a chaos run (it has no {file}).") from None


def rehearse(inventory_path: str, steps: Sequence[Step], name: str) -> None:
    """Dry-run the steps of the scenario ``name``. Raises UsageError if one is invalid."""
    first_event_at = min((step.at for step in steps if step.event), default=math.inf)
    for number, step in enumerate(steps, 1):
        try:
            if SOURCE in step.run and step.at < first_event_at:
                raise UsageError(
                    f"{SOURCE} needs {ON_LOG} or {ON_ACK}, here or in an earlier step."
                )
            _dry_run(inventory_path, step)
        except (Error, UsageError) as error:
            why = reason(error.answer) if isinstance(error, Error) else ""
            message = f"{name}, step {number}: Cannot run {step.run!r}. {why or error}"
            raise UsageError(message) from None


def _dry_run(inventory_path: str, step: Step) -> None:
    """Check a step without running it. Raises Error or UsageError if it is invalid."""
    cluster = CoreCluster(inventory_path)
    if SOURCE in step.run:
        step = step.with_source(_possible_source(inventory_path))
    healed_kind = ended_by(step.words)
    # A fault's own command has a --dry-run, even when it is used to end the fault.
    if healed_kind is None or healed_kind.name == step.words[0]:
        cluster.run(*step.words, "--dry-run")
        return

    # Commands that only heal faults have no --dry-run, so check their options and targets here.
    _, options = parse(step.words, cluster.commands())
    if healed_kind.program == LINKS:
        return  # the targets are only checked for faults on hosts and programs

    call = FaultCall(
        open_inventory(inventory_path, reaches_hosts=False),
        Listener(),
        host=options.get("host"),
        process=options.get("process"),
        worker=options.get("worker"),
        dry_run=True,
    )
    end(call, healed_kind)


def _possible_source(inventory_path: str) -> str:
    inventory = open_inventory(inventory_path, reaches_hosts=False)
    return candidates(inventory)[0] if inventory.programs else inventory.hosts[0].name
