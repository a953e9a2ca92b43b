"""The operations of `provision`, `destroy` and `doctor`."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict
from typing import TypedDict

from provision.host.plan import Options
from provision.inventory.model import Host, Inventory
from provision.report import Recap, Reporter
from provision.reporting.result import Listener, Result, reasons


class Findings(TypedDict):
    """Each has the fields of a Finding (provision/doctor/examination.py)."""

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
        listener.say(f"next: fab {'start-job' if inventory.cluster.counting else 'status'}")
    return result


def destroy(
    inventory: Inventory, hosts: Sequence[Host], listener: Listener, *, yes: bool
) -> Result[Recap]:
    """Remove these hosts; without any, the orphans."""
    from provision.destroy import destroying  # noqa: PLC0415

    names = [host.name for host in hosts]
    if not yes:
        targets = ", ".join(names) or "its orphans"
        listener.confirm("destroy", f"Destroy {targets} of cluster {inventory.cluster.name}?")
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
