"""Parse the options of `fab partition` into a PartitionSpec."""

from __future__ import annotations

import re
from typing import NamedTuple

from faultline.cluster.faults.fault_call import seed_of
from faultline.cluster.faults.network import stalls, topology
from faultline.cluster.faults.network.iptables_rules import PartitionSpec
from faultline.cluster.faults.network.topology import Cuts
from faultline_common.reporting.exit_codes import UsageError
from provision.inventory import units
from provision.inventory.schema import Inventory
from provision.inventory.units import ListOption, QuantityOption, TextOption, listed

PORT = units.count(1, 65535)
RATE = r"[1-9]\d{0,5}(kbit|mbit|gbit)"
LOSS = units.percent(0.01, 100)
#: Longer delays would make connections time out, just like a full partition.
DELAY = units.duration(0.0001, 30)


class PartitionOptions(NamedTuple):
    """The options that select which links a partition affects, and how."""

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
    between: ListOption = None
    reset: bool = False

    @property
    def degrades(self) -> bool:
        return any(value is not None for value in (self.loss, self.rate, self.delay))


def refusal(inventory: Inventory) -> str:
    """Return the reason why the cluster cannot be partitioned, or "" if it can."""
    if reason := stalls.refusal(inventory):
        return reason
    if len(inventory.hosts) < 2:
        name = inventory.hosts[0].name
        reason = "A cluster with only one host cannot be partitioned."
        if inventory.cluster.counting:
            reason += f" Use --links {name}:{name} to disconnect its workers from its Redis."
        return reason
    return ""


def parse_partition(
    inventory: Inventory, options: PartitionOptions
) -> tuple[PartitionSpec, str, int | None]:
    """Parse the options of `fab partition`.

    Return the partition, the options needed to reproduce it, and its random seed. By default, the
    last host is isolated. Raises UsageError if the options are invalid.
    """
    per_packet = options.reset or options.degrades or options.port is not None
    reason = stalls.refusal(inventory, packet_options=per_packet, only_links=bool(options.links))
    if reason := reason or ("" if options.links else refusal(inventory)):
        raise UsageError(reason)
    shapes: dict[str, ListOption] = {
        "--isolate": options.isolate,
        "--groups": options.groups,
        "--between": options.between,
        "--one-way": options.one_way,
        "--links": options.links,
        "--ring": options.ring,
        "--random": options.random,
    }
    option, *more = [name for name, value in shapes.items() if value not in (None, False)] or [""]
    if more:
        raise UsageError(
            f"{option} and {more[0]} cannot be used together. Run `fab partition` once for each."
        )
    if shapes.get(option) == "":
        raise UsageError(f"{option} must not be empty. Run `fab --help partition` for examples.")
    if options.seed is not None and not options.random:
        raise UsageError("--seed requires --random.")
    hosts = [host.name for host in inventory.hosts]
    if options.random:
        seed = seed_of(options.seed)
        return _spec(options, topology.at_random(hosts, seed)), f"--random --seed {seed}", seed
    if options.ring:
        if len(hosts) < 3:
            raise UsageError("--ring needs at least 3 hosts. Use --isolate instead.")
        return _spec(options, topology.ring(hosts)), option, None
    joint = "|" if options.groups else ","
    option, items = option or "--isolate", listed(shapes.get(option, hosts[-1]), joint)
    if options.links:
        spec = _spec(options, frozenset(), _links(inventory, _pairs(option, items, hosts)))
    elif options.between:
        items = _as_pairs(items)
        spec = _spec(options, topology.both_ways(_cuts(option, items, hosts)))
    elif options.one_way:
        spec = _spec(options, _cuts(option, items, hosts))
    elif options.groups:
        spec = _spec(options, _groups(items, hosts))
    else:
        spec = _spec(options, topology.isolate(hosts, _names(option, items, hosts)))
    return spec, f"{option} '{joint.join(items)}'", None


def _spec(options: PartitionOptions, cuts: Cuts, links: Cuts = frozenset()) -> PartitionSpec:
    """Build a PartitionSpec from the given links and the options that say how to affect them."""
    if options.reset and options.degrades:
        raise UsageError(
            "--reset cannot be used with --loss, --rate or --delay, because it leaves no traffic to"
            " slow down. Choose one of them."
        )
    if options.jitter is not None and options.delay is None:
        raise UsageError("--jitter requires --delay.")
    if links and (options.rate or options.delay is not None):
        raise UsageError(
            "--links can be combined with --reset or with --loss, but not with --rate or --delay."
        )
    if links and options.port is not None:
        raise UsageError("--links always applies to the Redis port and cannot be used with --port.")
    if options.rate is not None and not re.fullmatch(RATE, options.rate):
        raise UsageError(
            "--rate must be an integer from 1 to 999999 followed by kbit, mbit or gbit (such as"
            f" 500kbit), got {options.rate!r}."
        )
    delay = DELAY.optional("--delay", options.delay, 0.0)
    jitter = DELAY.optional("--jitter", options.jitter, 0.0)
    loss = LOSS.optional("--loss", options.loss, None)
    ports = tuple(sorted({PORT.option("--port", port) for port in listed(options.port)}))
    return PartitionSpec(cuts, links, loss, options.rate or "", delay, jitter, ports, options.reset)


def _names(option: str, names: list[str], hosts: list[str]) -> list[str]:
    for name in names:
        if name not in hosts:
            raise UsageError(f"Unknown host {name!r} in {option}. Choose from {', '.join(hosts)}.")
    return names


def _pairs(option: str, items: list[str], hosts: list[str]) -> Cuts:
    for item in items:
        if item.count(":") != 1:
            raise UsageError(f"{option} takes pairs of hosts such as h1:h2,h3:h1, got {item!r}.")
    pairs = [_names(option, listed(item, ":"), hosts) for item in items]
    return frozenset((a, b) for a, b in pairs)


def _as_pairs(items: list[str]) -> list[str]:
    """Rewrite two bare host names, as in h1,h2 or h1|h2 or ("h1", "h2"), as the pair h1:h2."""
    ends = listed(items, "|")
    return [":".join(ends)] if len(ends) == 2 and not any(":" in end for end in ends) else items


def _cuts(option: str, items: list[str], hosts: list[str]) -> Cuts:
    cuts = _pairs(option, items, hosts)
    if alone := next((a for a, b in cuts if a == b), None):
        raise UsageError(f"{option} needs two different hosts, got {alone}:{alone}.")
    return cuts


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
                f"--links cannot target {replica}, which has no Redis. Choose from"
                f" {', '.join(replicas)}."
            )
    return links


def _groups(items: list[str], hosts: list[str]) -> Cuts:
    members = [_names("--groups", listed(group), hosts) for group in items]
    for host in hosts:
        if not any(host in group for group in members):
            raise UsageError(
                f"{host} is missing from --groups. List every host, as in 'h1|h2,h3', or use"
                " --between h1:h2 to cut a single link."
            )
    if not (cuts := topology.groups(hosts, members)):
        raise UsageError(
            "--groups would have no effect, because every pair of hosts shares a group."
        )
    return cuts
