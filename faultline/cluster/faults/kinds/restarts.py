"""`fab restart` as a fault. The restart itself is in provision/restart.py."""

from __future__ import annotations

from collections.abc import Mapping

from faultline.cluster.faults.fault_call import FaultCall
from faultline.cluster.faults.injection import new_tag
from faultline.cluster.faults.kind import Kind
from faultline_common.reporting.result import Result
from provision.agent.history import FaultEntry
from provision.agent.traits import Trait
from provision.clusters.named_inventory import named_hosts
from provision.inventory.schema import Host
from provision.restart import Readiness, restart_programs, select_programs

RESTART = Kind(
    name="restart", traits=(Trait.RESTARTS, Trait.ROUTINE), has_button=False, drawn_as="restart"
)


def restart(call: FaultCall, *, empty: bool, setup: bool) -> Result[Readiness]:
    """Restart the selected programs, and record that as a fault unless `setup` is set."""
    hosts = named_hosts(call.inventory, "--host", call.host)
    programs = select_programs(call.inventory, hosts, call.process)
    entries = {
        host: [_log_entry(name, empty=empty) for name in names] for host, names in programs.items()
    }
    if call.dry_run:
        return _dry_run(entries)

    log = {} if setup else entries
    return restart_programs(call.inventory, programs, call.listener, empty=empty, log=log)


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


def _dry_run(entries: Mapping[Host, list[FaultEntry]]) -> Result[Readiness]:
    lines = [
        f"{host.name} {entry['target']}: would be {entry['text']}"
        for host in entries
        for entry in entries[host]
    ]
    answer = Readiness(ready=False, not_ready={}, errors={}, restarted=[], dry_run=True)
    return Result(answer, lines)
