"""`fab heal`: heal faults and check that all hosts can reach each other again."""

from __future__ import annotations

import re
from collections.abc import Mapping

from faultline.cluster.faults.fault_report import FaultReport, NoEffectError, report_vanished_faults
from faultline.cluster.faults.fault_results import Abandoned, Gone, HealResult
from faultline.cluster.faults.kind import PARTITION_NAME
from faultline.cluster.faults.network import reachability
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.formats import format_list
from faultline_common.reporting.result import Listener
from provision.agent.faults.engine import EndFaults, Ending
from provision.agent.faults.partition_faults import EndFaultsAndRestoredRules
from provision.agent.programs.lifecycle import ALL_PROGRAMS
from provision.agent.protocol import Request
from provision.agent.traits import Trait
from provision.connect.factory import capabilities
from provision.host.layout import readiness_checks
from provision.inventory.fault_tables import TIMEOUT_SECONDS
from provision.inventory.schema import Inventory

HealReport = FaultReport[HealResult]
#: The faults that each host has healed and those that it still has, by host name. A host is missing
#: if the request failed there.
Endings = Mapping[str, Ending]
#: A fault's ID has the name of its kind, maybe that of a process, and a random tag.
FAULT_ID = re.compile(r"[a-z][\w.-]*-[0-9a-f]{6}")


def heal(
    inventory: Inventory, listener: Listener, ids: list[str], *, every: bool, force: bool = False
) -> HealReport:
    """Heal the faults with the given IDs, or all partitions if no IDs are given.

    Set ``every`` to heal all active faults instead. With ``force``, a custom fault is abandoned if
    its heal command fails.
    """
    _validate_options(inventory, ids, every=every, force=force)
    request = _healing_request(inventory, ids, every=every, force=force)

    report = FaultReport(listener, HealResult(healed=[]))
    with report.connect(inventory, may_differ=True):
        endings = report.end_faults(inventory.hosts, request)
        endings |= report.end_faults_on_unlisted_hosts(request)

        report_vanished_faults(report, endings)
        _record_healed_faults(report, endings)
        _record_abandoned_faults(report, endings)
        if endings and not report.answer["healed"] and "abandoned" not in report.answer:
            _explain_nothing_healed(report, endings, ids, every=every)
        _warn_about_restored_rules(report, endings)

        if not ids or any(fault_id.startswith(f"{PARTITION_NAME}-") for fault_id in ids):
            _check_connectivity(report, endings)
    return report


def _validate_options(inventory: Inventory, ids: list[str], *, every: bool, force: bool) -> None:
    """Raise UsageError if --only has something other than fault IDs, or is used with --all."""
    custom_names = [fault.name for fault in inventory.faults]
    for fault_id in ids:
        if fault_id in custom_names:
            raise UsageError(
                f"--only must be a fault ID, not a name. Run `fab inject {fault_id} --off` instead."
            )

        if not FAULT_ID.fullmatch(fault_id):
            raise UsageError(
                f"--only must be a fault ID such as partition-1a2b3c, got {fault_id!r}. Run"
                " `fab status` to list the active faults."
            )

    if ids and every:
        raise UsageError("--only and --all cannot be used together.")
    if force and not (ids or every):
        raise UsageError("--force only applies to your own faults. Add --all or --only.")


def _healing_request(
    inventory: Inventory, ids: list[str], *, every: bool, force: bool
) -> Request[Ending]:
    """Return the request that tells a host's agent which faults to heal."""
    # A fault that is still active may have been removed from the inventory.
    command_seconds = max(inventory.fault_command_seconds, TIMEOUT_SECONDS if force else 0)
    checks = {inventory.folder(host): readiness_checks(inventory, host) for host in inventory.hosts}
    request = EndFaults(force=force, command_seconds=command_seconds, checks=checks)
    if ids:
        request.ids = ids
        return request

    if not every:
        request.kinds = [PARTITION_NAME]
    if capabilities(inventory).has_firewall:
        return EndFaultsAndRestoredRules(faults=request, cluster=inventory.cluster.name)
    return request


def _record_healed_faults(report: HealReport, endings: Endings) -> None:
    """Add the healed faults to the result, along with the hosts on which healing failed."""
    for host_name, ending in endings.items():
        for fault in ending.ended:
            report.answer["healed"].append(Gone(id=fault.id, host=host_name))
            report.say(f"{host_name}: healed {fault.id} ({fault.text})")

    failed_hosts = [host.name for host in report.hosts.inventory.hosts if host.name not in endings]
    if failed_hosts:
        report.answer["not_healed"] = failed_hosts


def _record_abandoned_faults(report: HealReport, endings: Endings) -> None:
    for host_name, ending in endings.items():
        for fault in ending.abandoned:
            entry = Abandoned(id=fault.id, host=host_name, reason=fault.heal_error)
            report.answer.setdefault("abandoned", []).append(entry)
            report.warn(
                f"{host_name}: Gave up on {fault.id}, which may still have an effect."
                f" {entry['reason']}"
            )


def _explain_nothing_healed(
    report: HealReport, endings: Endings, ids: list[str], *, every: bool
) -> None:
    """Say that none of the requested faults was active, as far as the hosts could tell us."""
    if ids:
        verb = "is" if len(ids) == 1 else "are"
        summary = f"{format_list(ids)} {verb} not active"
    elif every:
        summary = "No fault is active"
    else:
        summary = "No partition is active"

    if failed_hosts := report.answer.get("not_healed"):
        report.say(f"{summary} on {format_list(endings.keys(), 'or')}.")
        report.say(f"Faults may still be active on {format_list(failed_hosts)}.")
    else:
        report.say(f"{summary}, so there is nothing to heal.")

    if _has_active_faults(endings) and not ids:
        report.say("Other faults are active. Run `fab heal --all` to end them.")


def _has_active_faults(endings: Endings) -> bool:
    remaining_faults = [fault for ending in endings.values() for fault in ending.left]
    return any(not fault.has_fired for fault in remaining_faults)


def _warn_about_restored_rules(report: HealReport, endings: Endings) -> None:
    for host_name, ending in endings.items():
        if chains := ending.restored_chains:
            report.warn(
                f"{host_name}: Removed the rules of an earlier partition, which a saved firewall"
                f" ruleset had restored. Delete {format_list(chains)} from that ruleset."
            )


def _check_connectivity(report: HealReport, endings: Endings) -> None:
    """Show which hosts can reach each other, and record an error for each link that is down."""
    ports = _ports_to_check(report.hosts.inventory, endings)
    remaining_partitions = _remaining_partition_ids(endings)
    if remaining_partitions:  # some links are meant to be down, so there is no point in waiting
        matrix = reachability.measure(report.hosts, ports=ports)
    else:
        stopped_hosts = _hosts_with_stopped_redis(endings)
        matrix = reachability.await_connectivity(report.hosts, ports, stopped_hosts)

    _report_matrix(report, matrix)

    if remaining_partitions:
        report.say(f"Still active: {', '.join(remaining_partitions)}")
    elif _firewall_is_suspect(report, endings, matrix):
        report.say("No partition remains. Check whether a firewall blocks these links.")

    if report.answer["reachable"]:
        report.say("All hosts can reach each other.")


def _report_matrix(report: HealReport, matrix: reachability.Matrix) -> None:
    """Show the reachability matrix, and add it to the result along with an error per failure."""
    report.fail_each(matrix.errors)
    report.answer["reachability"] = reachability.reached_by_host(matrix.rows)
    for line in reachability.matrix_lines(matrix.rows):
        report.say(line)

    for link in matrix.broken_links:
        report.fail(link.source, NoEffectError(f"Cannot reach {link.destination}: {link.reason}"))
    report.answer["reachable"] = not matrix.broken_links and not matrix.errors


def _ports_to_check(inventory: Inventory, endings: Endings) -> list[int]:
    """Return the ports that the healed partitions were limited to, along with the Redis port.

    If no partition was limited to specific ports, return an empty list, which selects the defaults.
    """
    ports: set[int] = set()
    for ending in endings.values():
        for fault in ending.ended:
            ports.update(fault.ports)

    if ports:
        ports.add(inventory.redis.port)
    return sorted(ports)


def _remaining_partition_ids(endings: Endings) -> list[str]:
    """Return the IDs of the partitions that are still active on any host."""
    remaining_faults = [fault for ending in endings.values() for fault in ending.left]
    return sorted({fault.id for fault in remaining_faults if Trait.CUTS_OFF in fault.traits})


def _hosts_with_stopped_redis(endings: Endings) -> set[str]:
    """Return the names of the hosts on which an active fault keeps Redis down."""
    return {
        host_name
        for host_name, ending in endings.items()
        if any(fault.keeps_down in ("redis", ALL_PROGRAMS) for fault in ending.left)
    }


def _firewall_is_suspect(report: HealReport, endings: Endings, matrix: reachability.Matrix) -> bool:
    """Return True if a link is blocked, although every host is known to be free of faults."""
    all_hosts_responded = not matrix.errors and "not_healed" not in report.answer
    has_blocked_link = any(link.reason != reachability.REDIS_DOWN for link in matrix.broken_links)
    return has_blocked_link and all_hosts_responded and not _has_active_faults(endings)
