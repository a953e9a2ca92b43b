"""Dry-run a scenario to catch invalid commands before injecting any faults."""

from __future__ import annotations

from faultline.chaos.leftovers import reason
from faultline.chaos.scenario import Scenario
from faultline.dispatch.command_line import parse
from faultline.dispatch.core_cluster import CoreCluster
from faultline.faults.injection import end
from faultline.faults.kind import LINKS
from faultline.faults.options import FaultCall
from faultline.faults.table import ended_by
from faultline.tasks.command import Error
from provision.inventory.units import TextOption
from provision.named_inventory import open_inventory
from provision.reporting.exit_codes import UsageError
from provision.reporting.result import Listener


def rehearse(inventory_path: TextOption, scenario: Scenario, name: str) -> None:
    """Dry-run each step of a scenario. Raises UsageError for the first invalid step."""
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
