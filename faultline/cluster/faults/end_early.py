"""Heal one kind of fault before its deadline, as in `fab resume`, `fab start` or `--off`."""

from __future__ import annotations

from dataclasses import dataclass

from faultline.cluster.faults.fault_call import FaultCall
from faultline.cluster.faults.fault_report import FaultReport, NoEffectError, report_vanished_faults
from faultline.cluster.faults.fault_results import EndedFault
from faultline.cluster.faults.kind import ANY, HOST, Kind
from faultline.cluster.faults.targets import hosts_of, select
from faultline_common.reporting.formats import format_list
from faultline_common.reporting.result import Result
from provision.agent.faults.engine import ActiveFault, EndFaults, Ending
from provision.agent.programs.lifecycle import ALL_PROGRAMS
from provision.agent.traits import Trait
from provision.clusters.named_inventory import named_hosts
from provision.inventory.schema import Host


@dataclass(frozen=True)
class _Scope:
    """Where to heal faults. If `process_names` is None, faults on any target are included."""

    hosts: list[Host]
    process_names: list[str] | None = None

    def includes(self, fault: ActiveFault) -> bool:
        return self.process_names is None or fault.target in self.process_names


def end(call: FaultCall, kind: Kind, *other_kinds: Kind) -> Result[EndedFault]:
    """Heal faults of the given kinds on the selected targets (default: all targets).

    Each kind includes its variants, so `pause` also covers `pause-worker`.
    """
    report = FaultReport(call.listener, EndedFault(healed=[]))
    scope = _select_scope(call, kind)
    if call.dry_run:
        host_names = format_list(host.name for host in scope.hosts)
        report.say(f"Would heal {kind.name} faults on {host_names}.")
        return report.result()

    kind_names = kind.names + [name for other_kind in other_kinds for name in other_kind.names]
    request = EndFaults(
        kinds=kind_names,
        custom=kind.is_custom,
        targets=scope.process_names,
        command_seconds=call.inventory.fault_command_seconds,
    )
    with report.connect(call.inventory, may_differ=True):
        if call.host is None:
            endings = report.end_faults(call.inventory.hosts, request)
            endings |= report.end_faults_on_unlisted_hosts(request)
        else:
            endings = report.end_faults(scope.hosts, request)

    report_vanished_faults(report, endings)
    for host_name, ending in endings.items():
        _report_healed_faults(report, host_name, ending)
        _report_remaining_faults(report, host_name, ending, kind, scope)

    if not report.answer["healed"] and not report.errors:
        report.say(f"No matching {kind.name} fault is active, so there is nothing to heal.")
    return report.result()


def _select_scope(call: FaultCall, kind: Kind) -> _Scope:
    """Return the hosts and processes that a healing command's options select."""
    hosts = named_hosts(call.inventory, "--host", call.host)
    options_name_process = bool(call.process) or call.worker is not None
    kind_names_process = kind.program not in (ANY, HOST)
    if not options_name_process and not kind_names_process:
        return _Scope(hosts)

    targets = select(call._replace(all=True), kind.program, with_extra=True).targets
    return _Scope(hosts_of(targets), [target.name for target in targets])


def _report_healed_faults(report: FaultReport[EndedFault], host_name: str, ending: Ending) -> None:
    for fault in ending.ended:
        report.answer["healed"].append(fault.id)
        state = "has already" if fault.has_fired else "no longer"
        report.say(f"{_label(host_name, fault)}: {state} {fault.text}")


def _report_remaining_faults(
    report: FaultReport[EndedFault], host_name: str, ending: Ending, kind: Kind, scope: _Scope
) -> None:
    """Point out the other faults on a host that keep the targets from returning to normal."""
    # A user who heals a fault that stops programs expects those programs to be running afterward.
    names_processes = bool(scope.process_names)
    has_healed_fault = bool(ending.ended)
    stops_programs = Trait.KEEPS_DOWN in kind.traits or Trait.POWERS_OFF in kind.traits
    expects_running_programs = stops_programs and (names_processes or has_healed_fault)

    for fault in ending.left:
        is_power_cut = fault.keeps_down == ALL_PROGRAMS
        if expects_running_programs and is_power_cut:
            report.fail(host_name, NoEffectError("The host is powered off. Run `fab power-on`."))
        elif scope.includes(fault) and not fault.has_fired:
            report.warn(
                f"{_label(host_name, fault)} still has another fault ({fault.text}). Run"
                f" `fab heal --only {fault.id}` to end it."
            )


def _label(host_name: str, fault: ActiveFault) -> str:
    """Name what a fault affects, such as "h1" or "h1 redis"."""
    return host_name if fault.is_on_whole_host else f"{host_name} {fault.target}"
