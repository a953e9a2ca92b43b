"""Simulate partitions without a firewall by stalling faultline's own Redis clients.

A marker file on each side of the link tells the clients to stall (see wc/backends/redis/cuts.py).
Other programs are not affected.
"""

from __future__ import annotations

from faultline.cluster.faults.kind import FaultPlan
from faultline.cluster.faults.network.topology import Cuts
from provision.agent.faults.partition_faults import StallClients
from provision.connect.factory import capabilities
from provision.connect.placement import REMEDY
from provision.host.layout import cuts_folder
from provision.inventory.schema import Host, Inventory

NOTE = "These hosts have no firewall, so only faultline's own Redis clients are cut off."


def refusal(inventory: Inventory, *, packet_options: bool = False, only_links: bool = False) -> str:
    """Return an error message if the partition needs a firewall and the hosts have none.

    Set `packet_options` if the command uses --reset, --loss, --rate, --delay or --port. Set
    `only_links` if it uses --links.
    """
    if capabilities(inventory).has_firewall:
        return ""
    mode = inventory.redis.replication
    if packet_options:
        what = "apply --reset, --loss, --rate, --delay or --port"
    elif inventory.programs and not only_links:
        what = f"partition your programs ({', '.join(one.name for one in inventory.programs)})"
    elif mode in ("wait", "raft"):
        what = f'partition Redis servers with replication = "{mode}"'
    else:
        return ""
    return f"Cannot {what}, because these hosts are plain processes with no firewall. {REMEDY}"


def plan(inventory: Inventory, host: Host, cuts: Cuts, links: Cuts, name: str) -> FaultPlan:
    """Return the plan for simulating a partition on one host."""
    folder, files = cuts_folder(inventory.folder(host)), []
    peers: dict[str, list[str]] = {}
    for peer in inventory.hosts:
        calls, answers = (host.name, peer.name) in cuts | links, (peer.name, host.name) in cuts
        for direction, is_cut in (("to", calls), ("from", answers)):
            if is_cut:
                files.append(f"{folder}/{peer.address}:{inventory.redis.port}_{direction}_{name}")
        if calls or answers:
            lost = "connection to" if calls and answers else "calls to" if calls else "replies from"
            peers.setdefault(lost, []).append(peer.name)
    text = "; ".join(f"no {lost} {', '.join(names)}" for lost, names in peers.items())
    return FaultPlan(text, StallClients(files=files))
