"""A rehearsal finds commands of a scenario that cannot work, and breaks nothing."""

from __future__ import annotations

from faultline.chaos.leftovers import reason
from faultline.chaos.scenario import Scenario
from faultline.command_line import parse
from faultline.core_cluster import CoreCluster
from faultline.tasks.command import Error
from provision.exit_codes import UsageError
from provision.inventory.units import Typed

#: Commands that end faults have no `--dry-run`. These faults have the same targets.
SAME_TARGETS = {
    "restore-worker": "pause-worker", "resume-worker": "pause-worker", "start-redis": "stop-redis",
    "restore": "pause", "resume": "pause", "start": "stop",
}  # fmt: skip


def rehearse(inventory_path: Typed, scenario: Scenario, name: str) -> None:
    """Try each step of the scenario called ``name``. Raises UsageError, which names the step."""
    cluster = CoreCluster(inventory_path)
    for number, step in enumerate(scenario.steps, 1):
        command, *options = step.words
        try:
            if step.is_end:
                parse(step.words, cluster.commands())
                # Without --process, `pause` has just one target, and `resume` ends all pauses.
                is_named = "-" in command or any(o.startswith("--process") for o in options)
                command = SAME_TARGETS.get(command, "") if is_named else ""
            if command:
                cluster.run(command, *options, "--dry-run")
        except (Error, UsageError) as error:
            why = (isinstance(error, Error) and reason(error.answer)) or error
            raise UsageError(f"{name}: step {number}: run = {step.run!r}: {why}") from None
