"""`fab restart` as a fault. The restart itself is in provision/restart.py."""

from __future__ import annotations

from collections.abc import Mapping

from faultline.cluster.faults.fault_call import FaultCall
from faultline.cluster.faults.fault_results import Affected
from faultline.cluster.faults.injection import new_tag
from faultline.cluster.faults.kind import Kind
from faultline_common.reporting.result import Result
from provision import restart as restarting
from provision.agent.history import FaultEntry
from provision.agent.traits import Trait
from provision.inventory.schema import Host
from provision.named_inventory import named_hosts

RESTART = Kind(
    name="restart", traits=(Trait.RESTARTS, Trait.ROUTINE), has_button=False, drawn_as="restart"
)


class RestartResult(restarting.Readiness):
    """The result of restarting your programs."""

    #: The programs that were restarted. Empty in a dry run.
    affected: list[Affected]
    #: True if the command only showed what it would do.
    dry_run: bool


def restart(call: FaultCall, *, empty: bool, setup: bool) -> Result[RestartResult]:
    """Restart the selected programs, and record that as a fault unless `setup` is set."""
    hosts = named_hosts(call.inventory, "--host", call.host)
    programs = restarting.select_programs(call.inventory, hosts, call.process)
    entries = {
        host: [_log_entry(name, empty=empty) for name in names] for host, names in programs.items()
    }
    if call.dry_run:
        return _dry_run(entries)

    log = {} if setup else entries
    result = restarting.restart(call.inventory, programs, call.listener, empty=empty, log=log)

    restarted = [
        Affected(id=entry["id"], traits=entry["traits"], host=host.name, target=entry["target"])
        for host in entries
        if host.name not in result.answer["errors"]
        for entry in entries[host]
    ]
    answer = RestartResult(**result.answer, affected=restarted, dry_run=False)
    return Result(answer, result.text, failed=result.failed, unknown=result.unknown)


def _log_entry(program: str, *, empty: bool) -> FaultEntry:
    """Describe the restart of one program. Its host fills in the times."""
    if empty:
        traits = (*RESTART.traits, Trait.KILLS, Trait.DELETES_DATA)
        text = "restarted with an empty directory"
    else:
        traits = RESTART.traits
        text = "restarted"

    return FaultEntry(
        id=RESTART.id(program, new_tag()),
        fault=RESTART.name,
        traits=traits,
        target=program,
        text=text,
        began=0,
        ended=0,
    )


def _dry_run(entries: Mapping[Host, list[FaultEntry]]) -> Result[RestartResult]:
    lines = [
        f"{host.name} {entry['target']}: would be {entry['text']}"
        for host in entries
        for entry in entries[host]
    ]
    answer = RestartResult(ready=False, not_ready={}, errors={}, affected=[], dry_run=True)
    return Result(answer, lines)
