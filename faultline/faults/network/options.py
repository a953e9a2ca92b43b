"""Parse the options of `fab partition` into a PartitionSpec."""

from __future__ import annotations

import re
from dataclasses import dataclass

from faultline.faults import options
from faultline.faults.network import stalls, topology
from faultline.faults.network.partition import PartitionSpec
from faultline.faults.network.topology import Cuts
from provision.exit_codes import UsageError
from provision.inventory import units
from provision.inventory.model import Inventory
from provision.inventory.units import Typed

PORT = units.count(1, 65535)
RATE = r"[1-9]\d{0,5}(kbit|mbit|gbit)"
LOSS = units.percent(0.01, 100)
#: With longer delays connections time out, as when links are cut.
DELAY = units.duration(0.0001, 30)


@dataclass(frozen=True)
class PartitionOptions:
    """The options for the links of a partition and for their quality, as typed."""

    isolate: Typed = None
    groups: Typed = None
    one_way: Typed = None
    links: Typed = None
    ring: bool = False
    at_random: bool = False
    seed: Typed = None
    loss: Typed = None
    rate: Typed = None
    delay: Typed = None
    jitter: Typed = None
    port: Typed = None


def parse_partition(
    inventory: Inventory, typed: PartitionOptions
) -> tuple[PartitionSpec, str, int | None]:
    """Return the partition, the options that repeat it, and the seed of a random choice.

    Without options for links the last host is isolated. Raises UsageError.
    """
    _require_possible(inventory, typed)
    shapes = {
        "--isolate": typed.isolate,
        "--groups": typed.groups,
        "--one-way": typed.one_way,
        "--links": typed.links,
        "--ring": typed.ring,
        "--random": typed.at_random,
    }
    present = [option for option, value in shapes.items() if value]
    empty = [option for option, value in shapes.items() if value == ""]
    if empty:
        raise UsageError(f"{empty[0]} is empty: fab --help partition shows examples")
    if len(present) > 1:
        raise UsageError(f"{' and '.join(present)} exclude each other: begin one after the other")
    if typed.seed is not None and not typed.at_random:
        raise UsageError("--seed: allowed with --random only")
    hosts = [host.name for host in inventory.hosts]
    if len(hosts) < 2 and not typed.links:
        raise UsageError("a cluster of one host has no links to others: only --links h1:h1")
    option = present[0] if present else "--isolate"
    value = shapes[option] or hosts[-1]
    command = option if value is True else f"{option} '{value}'"
    cuts: Cuts = frozenset()
    links: Cuts = frozenset()
    seed = None
    if option == "--isolate":
        cuts = topology.isolate(hosts, _names(option, str(value), hosts))
    elif option == "--groups":
        cuts = _groups(str(value), hosts)
    elif option == "--one-way":
        cuts = _one_way(str(value), hosts)
    elif option == "--links":
        if inventory.redis.replication != "crdt" and inventory.worker_user == inventory.redis_user:
            raise UsageError(
                "--links would cut Redis servers too: without root they run as the workers' user"
            )
        links = _links(inventory, str(value), hosts)
    elif option == "--ring":
        if len(hosts) < 3:
            raise UsageError("--ring needs at least 3 hosts: use --isolate")
        cuts = topology.ring(hosts)
    else:
        seed = options.seed(typed.seed)
        cuts = topology.at_random(hosts, seed)
        command = f"--random --seed {seed}"
    return _with_quality(cuts, links, typed), command, seed


def _require_possible(inventory: Inventory, typed: PartitionOptions) -> None:
    """Raise UsageError if the partition needs a firewall, and the hosts have none."""
    of_packets = any(v is not None for v in (typed.loss, typed.rate, typed.delay, typed.port))
    if reason := stalls.refusal(inventory, of_packets=of_packets, only_links=bool(typed.links)):
        raise UsageError(reason)


def _with_quality(cuts: Cuts, links: Cuts, typed: PartitionOptions) -> PartitionSpec:
    loss = None if typed.loss is None else LOSS.option("--loss", typed.loss)
    if typed.jitter is not None and typed.delay is None:
        raise UsageError("--jitter: allowed with --delay only")
    if links and (typed.rate or typed.delay):
        raise UsageError("--links: allowed with --loss, not with --rate or --delay")
    if links and typed.port:
        raise UsageError("--links: cuts the port of Redis, so --port is not allowed")
    return PartitionSpec(
        cuts,
        links,
        loss,
        _rate(typed.rate),
        _time("--delay", typed.delay),
        _time("--jitter", typed.jitter),
        _ports(typed.port),
    )


def _ports(typed: Typed) -> tuple[int, ...]:
    words = [] if typed is None else typed.split(",")
    return tuple(sorted({PORT.option("--port", word.strip()) for word in words}))


def _rate(typed: Typed) -> str:
    """Return the bandwidth limit in tc's syntax. Raises UsageError."""
    if typed is not None and not re.fullmatch(RATE, typed):
        raise UsageError(f"--rate {typed!r}: allowed is 1 to 999999 kbit, mbit or gbit: 500kbit")
    return typed or ""


def _time(option: str, typed: Typed) -> str:
    """Return a duration in tc's syntax: 50ms. Raises UsageError."""
    return "" if typed is None else units.describe_duration(DELAY.option(option, typed))


def _names(option: str, typed: str, hosts: list[str]) -> list[str]:
    names = [name.strip() for name in typed.split(",")]
    for name in names:
        if name not in hosts:
            raise UsageError(f"{option}: no host {name!r}: there are {', '.join(hosts)}")
    return names


def _pairs(option: str, typed: str, hosts: list[str]) -> Cuts:
    pairs = set()
    for pair in typed.split(","):
        if pair.count(":") != 1:
            raise UsageError(f"{option} {typed!r}: allowed are pairs such as h1:h2,h3:h1")
        first, second = pair.split(":")
        pairs.add((*_names(option, first, hosts), *_names(option, second, hosts)))
    return frozenset((a, b) for a, b in pairs)


def _one_way(typed: str, hosts: list[str]) -> Cuts:
    cuts = _pairs("--one-way", typed, hosts)
    for a, b in cuts:
        if a == b:
            raise UsageError(f"--one-way {a}:{b}: allowed are two different hosts")
    return cuts


def _links(inventory: Inventory, typed: str, hosts: list[str]) -> Cuts:
    links = _pairs("--links", typed, hosts)
    replicas = [host.name for host in inventory.redis_hosts]
    if not replicas:
        raise UsageError("--links: this cluster has no workers and no Redis: use --one-way")
    for _, replica in links:
        if replica not in replicas:
            raise UsageError(f"--links: {replica} has no Redis: allowed are {', '.join(replicas)}")
    return links


def _groups(typed: str, hosts: list[str]) -> Cuts:
    members = [_names("--groups", group, hosts) for group in typed.split("|")]
    for host in hosts:
        if not any(host in group for group in members):
            raise UsageError(f"--groups: {host} is in none: name every host, as in 'h1|h2,h3'")
    cuts = topology.groups(hosts, members)
    if not cuts:
        raise UsageError("--groups: all hosts share a group, so nothing would be cut")
    return cuts
