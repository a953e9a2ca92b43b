"""`fab heal`: heal faults and check that all hosts can reach each other again."""

from __future__ import annotations

from faultline.cluster.faults.fault_results import Gone, HealResult
from faultline.cluster.faults.injection import FaultReport, NoEffectError, report_vanished
from faultline.cluster.faults.kind import LINKS
from faultline.cluster.faults.network import reachability
from faultline.cluster.faults.registry import KINDS
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.formats import format_list
from faultline_common.reporting.result import Listener
from provision.agent.faults.engine import EndFaults, Ending
from provision.agent.faults.partition_faults import EndFaultsAndRestoredRules
from provision.agent.programs.lifecycle import ALL_PROGRAMS
from provision.agent.protocol import Request
from provision.connect.factory import capabilities
from provision.inventory.schema import Inventory

CUTS = {name: kind for name, kind in KINDS.items() if kind.program == LINKS}


def heal(
    inventory: Inventory, listener: Listener, ids: list[str], *, every: bool
) -> FaultReport[HealResult]:
    """Heal the faults with the given IDs, or all partitions if no IDs are given.

    Set ``every`` to heal all active faults instead.
    """
    for name in ids:
        if not any(kind.owns(name) for kind in KINDS.values()):
            raise UsageError(
                f"--only must be a fault ID such as partition-1a2b3c, got {name!r}. Run"
                " `fab status` to list the active faults."
            )
    if ids and every:
        raise UsageError("--only and --all cannot be used together.")
    report = FaultReport(listener, HealResult(healed=[]))
    request = _request(inventory, ids, every=every)
    with report.connect(inventory, may_differ=True):
        by_host = report.end_faults_everywhere(request)
        inventory = report.hosts.inventory
        report_vanished(report, by_host)
        ended = [(host, fault) for host, ending in by_host.items() for fault in ending["ended"]]
        for host, fault in ended:
            report.answer["healed"].append(Gone(id=fault["id"], host=host))
            report.say(f"{host}: healed {fault['id']} ({fault['text']})")
        if failed := [host.name for host in inventory.hosts if host.name not in by_host]:
            report.answer["not_healed"] = failed
        if by_host and not ended:
            if ids:
                state = f"{format_list(ids)} {'is' if len(ids) == 1 else 'are'} not active"
            else:
                state = "No fault is active" if every else "No partition is active"
            if failed:
                report.say(f"{state} on {format_list(by_host, 'or')}.")
                report.say(f"Faults may still be active on {format_list(failed)}.")
            else:
                report.say(f"{state}, so there is nothing to heal.")
        _warn_about_restored_rules(report, by_host)
        if not ids or any(kind.owns(name) for kind in CUTS.values() for name in ids):
            ports = {port for _, f in ended for port in f["ports"]}
            ports |= {inventory.redis.port} if ports else set()  # without any, use the defaults
            _check_connectivity(report, sorted(ports), by_host)
    return report


def _request(inventory: Inventory, ids: list[str], *, every: bool) -> Request[Ending]:
    if ids:
        return EndFaults(ids=ids)
    kinds = None if every else list(CUTS)
    if capabilities(inventory).has_firewall:
        return EndFaultsAndRestoredRules(kinds=kinds, cluster=inventory.cluster.name)
    return EndFaults(kinds=kinds)


def _warn_about_restored_rules(report: FaultReport[HealResult], endings: dict[str, Ending]) -> None:
    for host, ending in endings.items():
        if chains := ending.get("restored_chains"):
            report.listener.warn(
                f"{host}: Removed the rules of an earlier partition, which a saved firewall ruleset"
                f" had restored. Delete {format_list(chains)} from that ruleset."
            )


def _check_connectivity(
    report: FaultReport[HealResult], ports: list[int], endings: dict[str, Ending]
) -> None:
    """Check connectivity, without waiting for links that are down because of other faults."""
    active = [(host, fault) for host, ending in endings.items() for fault in ending["left"]]
    stopped = {host for host, fault in active if fault["keeps_down"] in ("redis", ALL_PROGRAMS)}
    if left := sorted({fault["id"] for _, fault in active if fault["fault"] in CUTS}):
        rows, failed = reachability.matrix(report.hosts, ports=ports)
    else:
        rows, failed = reachability.await_connectivity(report.hosts, ports, stopped)
    report.succeeded(failed)
    report.answer["reachability"] = reachability.reached_by_host(rows)
    for line in reachability.matrix_lines(rows):
        report.say(line)
    missing = reachability.missing(rows)
    for host, destination, reason in missing:
        report.fail(host, NoEffectError(f"Cannot reach {destination}: {reason}"))
    report.answer["reachable"] = not (missing or failed)
    is_blocked = any(reason != reachability.REDIS_DOWN for _, _, reason in missing)
    if left:
        report.say(f"Still active: {', '.join(left)}")
    elif is_blocked and not (failed or active or "not_healed" in report.answer):
        report.say("No partition remains. Check whether a firewall blocks these links.")
    if report.answer["reachable"]:
        report.say("All hosts can reach each other.")
