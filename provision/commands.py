"""Implementations of `fab provision`, `fab destroy` and `fab doctor`."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict
from typing import TypedDict

from provision.host.plan import Options
from provision.inventory.model import Host, Inventory
from provision.report import Recap, Reporter
from provision.reporting.result import Listener, Result, reasons


class Findings(TypedDict):
    """The result of `fab doctor`. Each entry is a serialized `examination.Finding`."""

    findings: list[dict[str, str]]


def provision(
    inventory: Inventory, hosts: Sequence[Host], listener: Listener, *, check: bool, diff: bool
) -> Result[Recap]:
    from provision import provisioning  # noqa: PLC0415 - each command imports only its own code

    names = [host.name for host in hosts]
    with Reporter(names, listener.out, by_step=not (check or diff)) as reporter:
        options = Options(check=check, diff=diff)
        tallies = provisioning.provision(inventory, list(hosts), options, reporter)
    result = reporter.recap(tallies)
    if not (result.failed or check) and listener.is_person and reporter.console.is_terminal:
        if inventory.cluster.counting:
            listener.say("Next, run `fab start-job` to start counting words.")
        else:
            listener.say("Next, run `fab status` to see your programs.")
    return result


def destroy(
    inventory: Inventory, hosts: Sequence[Host], listener: Listener, *, yes: bool
) -> Result[Recap]:
    """Remove the given hosts, or the orphaned hosts if `hosts` is empty."""
    from provision.destroy import destroying  # noqa: PLC0415

    names = [host.name for host in hosts]
    if not yes:
        targets = ", ".join(names) or "the orphaned hosts"
        listener.confirm("destroy", f"Destroy {targets} in cluster {inventory.cluster.name}?")
    with Reporter(names, listener.out) as reporter:
        if hosts:
            tallies = destroying.destroy(inventory, list(hosts), reporter)
        else:
            tallies = destroying.destroy_orphans(inventory, reporter)
    return reporter.recap(tallies)


def doctor(inventory: Inventory) -> Result[Findings]:
    from provision.doctor import examination, summary  # noqa: PLC0415

    findings = list(examination.examine(inventory))
    problems = {one.subject: one.text for one in findings if one.level == examination.PROBLEM}
    answer = Findings(findings=[asdict(finding) for finding in findings])
    return Result(answer, summary.lines(findings), reasons(problems))
