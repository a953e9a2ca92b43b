"""Simulate partitions without a firewall by stalling faultline's own Redis clients.

A marker file on each side of the link tells the clients to stall (see wc/backends/redis/cuts.py).
Other programs are not affected.
"""

from __future__ import annotations

from faultline.cluster.faults.kind import FaultPlan
from faultline.cluster.faults.network.partition_spec import PartitionSpec
from provision.agent.faults.partition_faults import StallClients
from provision.connect.factory import capabilities
from provision.connect.placement import REMEDY
from provision.host.layout import cuts_folder
from provision.inventory.schema import Host, Inventory

NOTE = "These hosts have no firewall, so only faultline's own Redis clients are cut off."


def refusal(inventory: Inventory, *, packet_options: bool = False, only_links: bool = False) -> str:
    """Return an error message if the partition needs a firewall that the hosts lack, or else "".

    Set `packet_options` if the command uses --reset, --loss, --rate, --delay or --port. Set
    `only_links` if it uses --links.
    """
    if capabilities(inventory).has_firewall:
        return ""

    reason = f"because these hosts are plain processes with no firewall. {REMEDY}"
    if packet_options:
        return f"Cannot apply --reset, --loss, --rate, --delay or --port, {reason}"

    if inventory.programs and not only_links:
        program_names = ", ".join(program.name for program in inventory.programs)
        return f"Cannot partition your programs ({program_names}), {reason}"

    mode = inventory.redis.replication
    if mode in ("wait", "raft"):
        return f'Cannot partition Redis servers with replication = "{mode}", {reason}'
    return ""


def plan(inventory: Inventory, host: Host, spec: PartitionSpec, fault_id: str) -> FaultPlan:
    """Return the plan for simulating a partition on one host."""
    folder = cuts_folder(inventory.folder(host))
    marker_files = []
    peers_by_effect: dict[str, list[str]] = {}

    for peer in inventory.hosts:
        stalls_calls = (host.name, peer.name) in spec.cuts | spec.links
        stalls_replies = (peer.name, host.name) in spec.cuts

        path_prefix = f"{folder}/{peer.address}:{inventory.redis.port}"
        if stalls_calls:
            marker_files.append(f"{path_prefix}_to_{fault_id}")
        if stalls_replies:
            marker_files.append(f"{path_prefix}_from_{fault_id}")

        if effect := _describe_effect(stalls_calls=stalls_calls, stalls_replies=stalls_replies):
            peers_by_effect.setdefault(effect, []).append(peer.name)

    descriptions = [f"{effect} {', '.join(peers)}" for effect, peers in peers_by_effect.items()]
    return FaultPlan("; ".join(descriptions), StallClients(files=marker_files))


def _describe_effect(*, stalls_calls: bool, stalls_replies: bool) -> str:
    """Return the phrase that goes before a peer's name, or "" if the peer is not affected."""
    if stalls_calls and stalls_replies:
        return "no connection to"
    if stalls_calls:
        return "no calls to"
    if stalls_replies:
        return "no replies from"
    return ""
