"""Parse the options of `fab partition` into a PartitionSpec."""

from __future__ import annotations

import re
from typing import NamedTuple

from faultline.faults.network import stalls, topology
from faultline.faults.network.iptables_rules import PartitionSpec
from faultline.faults.network.topology import Cuts
from faultline.faults.options import seed_of
from provision.inventory import units
from provision.inventory.model import Inventory
from provision.inventory.units import ListOption, QuantityOption, TextOption, listed
from provision.reporting.exit_codes import UsageError

PORT = units.count(1, 65535)
RATE = r"[1-9]\d{0,5}(kbit|mbit|gbit)"
LOSS = units.percent(0.01, 100)
#: With longer delays connections time out, as when links are cut.
DELAY = units.duration(0.0001, 30)


class PartitionOptions(NamedTuple):
    """The options for the links of a partition and for their quality."""

    isolate: ListOption = None
    groups: ListOption = None
    one_way: ListOption = None
    links: ListOption = None
    ring: bool = False
    random: bool = False
    seed: QuantityOption = None
    loss: QuantityOption = None
    rate: TextOption = None
    delay: QuantityOption = None
    jitter: QuantityOption = None
    port: ListOption = None


def refusal(inventory: Inventory) -> str:
    """Return why a cluster's hosts cannot be cut off from each other; "" if they can."""
    if reason := stalls.refusal(inventory):
        return reason
    if len(inventory.hosts) < 2:
        return (
            "A cluster with only one host cannot be partitioned. Use --links h1:h1 to disconnect"
            " its workers from its Redis."
        )
    return ""


def parse_partition(
    inventory: Inventory, typed: PartitionOptions
) -> tuple[PartitionSpec, str, int | None]:
    """Return the partition, the options that repeat it, and the seed of a random choice.

    Without options for links the last host is isolated. Raises UsageError.
    """
    of_packets = any(v is not None for v in (typed.loss, typed.rate, typed.delay, typed.port))
    reason = stalls.refusal(inventory, of_packets=of_packets, only_links=bool(typed.links))
    if reason := reason or ("" if typed.links else refusal(inventory)):
        raise UsageError(reason)
    shapes: dict[str, ListOption] = {
        "--isolate": typed.isolate,
        "--groups": typed.groups,
        "--one-way": typed.one_way,
        "--links": typed.links,
        "--ring": typed.ring,
        "--random": typed.random,
    }
    option, *more = [name for name, value in shapes.items() if value not in (None, False)] or [""]
    if more:
        raise UsageError(
            f"{option} and {more[0]} cannot be used together. Run `fab partition` once for each."
        )
    if shapes.get(option) == "":
        raise UsageError(f"{option} must not be empty. Run `fab --help partition` for examples.")
    if typed.seed is not None and not typed.random:
        raise UsageError("--seed requires --random.")
    hosts = [host.name for host in inventory.hosts]
    if typed.random:
        seed = seed_of(typed.seed)
        return _spec(typed, topology.at_random(hosts, seed)), f"--random --seed {seed}", seed
    if typed.ring:
        if len(hosts) < 3:
            raise UsageError("--ring needs at least 3 hosts. Use --isolate instead.")
        return _spec(typed, topology.ring(hosts)), option, None
    joint = "|" if typed.groups else ","
    option, items = option or "--isolate", listed(shapes.get(option, hosts[-1]), joint)
    if typed.links:
        spec = _spec(typed, frozenset(), _links(inventory, _pairs(option, items, hosts)))
    elif typed.one_way:
        spec = _spec(typed, _pairs(option, items, hosts))
        if alone := next((a for a, b in spec.cuts if a == b), None):
            raise UsageError(f"--one-way needs two different hosts, got {alone}:{alone}.")
    elif typed.groups:
        spec = _spec(typed, _groups(items, hosts))
    else:
        spec = _spec(typed, topology.isolate(hosts, _names(option, items, hosts)))
    return spec, f"{option} '{joint.join(items)}'", None


def _spec(typed: PartitionOptions, cuts: Cuts, links: Cuts = frozenset()) -> PartitionSpec:
    """Return the partition of these cuts or links, with the options for their quality."""
    if typed.jitter is not None and typed.delay is None:
        raise UsageError("--jitter requires --delay.")
    if links and (typed.rate or typed.delay is not None):
        raise UsageError("--links can be combined with --loss, but not with --rate or --delay.")
    if links and typed.port is not None:
        raise UsageError("--links always applies to the Redis port and cannot be used with --port.")
    if typed.rate is not None and not re.fullmatch(RATE, typed.rate):
        raise UsageError(
            "--rate must be an integer from 1 to 999999 followed by kbit, mbit or gbit (such as"
            f" 500kbit), got {typed.rate!r}."
        )
    delay = DELAY.optional("--delay", typed.delay, 0.0)
    jitter = DELAY.optional("--jitter", typed.jitter, 0.0)
    loss = LOSS.optional("--loss", typed.loss, None)
    ports = tuple(sorted({PORT.option("--port", port) for port in listed(typed.port)}))
    return PartitionSpec(cuts, links, loss, typed.rate or "", delay, jitter, ports)


def _names(option: str, names: list[str], hosts: list[str]) -> list[str]:
    for name in names:
        if name not in hosts:
            raise UsageError(f"Unknown host {name!r} in {option}. Choose from: {', '.join(hosts)}.")
    return names


def _pairs(option: str, items: list[str], hosts: list[str]) -> Cuts:
    for item in items:
        if item.count(":") != 1:
            raise UsageError(f"{option} takes pairs of hosts such as h1:h2,h3:h1, got {item!r}.")
    pairs = [_names(option, listed(item, ":"), hosts) for item in items]
    return frozenset((a, b) for a, b in pairs)


def _links(inventory: Inventory, links: Cuts) -> Cuts:
    if inventory.redis.replication != "crdt" and inventory.worker_user == inventory.redis_user:
        raise UsageError(
            "--links needs root in this replication mode. Without root, the Redis servers run as"
            " the same user as the workers and would be disconnected too."
        )
    replicas = [host.name for host in inventory.redis_hosts]
    if not replicas:
        raise UsageError(
            "--links needs workers and Redis, but this cluster has neither. Use --one-way instead."
        )
    for _, replica in links:
        if replica not in replicas:
            raise UsageError(
                f"--links cannot target {replica}, which has no Redis. Choose from:"
                f" {', '.join(replicas)}."
            )
    return links


def _groups(items: list[str], hosts: list[str]) -> Cuts:
    members = [_names("--groups", listed(group), hosts) for group in items]
    for host in hosts:
        if not any(host in group for group in members):
            raise UsageError(f"{host} is missing from --groups. List every host, as in 'h1|h2,h3'.")
    if not (cuts := topology.groups(hosts, members)):
        raise UsageError(
            "--groups would have no effect, because every pair of hosts shares a group."
        )
    return cuts
