"""Parse the options of `fab partition` into a PartitionSpec."""

from __future__ import annotations

import re
from typing import NamedTuple

from faultline.cluster.faults.fault_call import parse_seed
from faultline.cluster.faults.network import stalls, topology
from faultline.cluster.faults.network.partition_spec import PartitionSpec
from faultline.cluster.faults.network.topology import Cuts
from faultline_common.reporting.exit_codes import UsageError
from provision.inventory import units
from provision.inventory.schema import Inventory
from provision.inventory.units import ListOption, QuantityOption, TextOption, listed

PORT = units.count(1, 65535)
RATE = re.compile(r"[1-9]\d{0,5}(kbit|mbit|gbit)")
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
        """True if the links are to be made slow or lossy, rather than blocked."""
        return any(value is not None for value in (self.loss, self.rate, self.delay))

    @property
    def topologies(self) -> dict[str, ListOption]:
        """The options that were used to select the links, with their values."""
        values: dict[str, ListOption] = {
            "--isolate": self.isolate,
            "--groups": self.groups,
            "--between": self.between,
            "--one-way": self.one_way,
            "--links": self.links,
            "--ring": self.ring,
            "--random": self.random,
        }
        # An empty value counts as used, so that it can be reported as an error.
        return {option: value for option, value in values.items() if value not in (None, False)}


class ParsedPartition(NamedTuple):
    spec: PartitionSpec
    #: The command-line arguments that select the same links again, such as "--isolate 'h3'".
    arguments: str
    #: The seed that chose the links, if --random was used.
    seed: int | None = None


def refusal(inventory: Inventory) -> str:
    """Return the reason why the cluster cannot be partitioned, or "" if it can."""
    if reason := stalls.refusal(inventory):
        return reason
    if len(inventory.hosts) > 1:
        return ""

    problem = "A cluster with only one host cannot be partitioned."
    if not inventory.cluster.counting:
        return problem

    name = inventory.hosts[0].name
    return f"{problem} Use --links {name}:{name} to disconnect its workers from its Redis."


def parse_partition(inventory: Inventory, options: PartitionOptions) -> ParsedPartition:
    """Parse the options of `fab partition`. By default, the last host is isolated.

    Raises UsageError if the options are invalid, or if the cluster does not support them.
    """
    _require_support(inventory, options)
    _validate_topology_options(options)
    host_names = [host.name for host in inventory.hosts]

    if options.random:
        seed = parse_seed(options.seed)
        spec = _build_spec(options, cuts=topology.at_random(host_names, seed))
        return ParsedPartition(spec, f"--random --seed {seed}", seed)

    if options.ring:
        if len(host_names) < 3:
            raise UsageError("--ring needs at least 3 hosts. Use --isolate instead.")
        spec = _build_spec(options, cuts=topology.ring(host_names))
        return ParsedPartition(spec, "--ring")

    return _parse_named_hosts(inventory, options)


def _require_support(inventory: Inventory, options: PartitionOptions) -> None:
    """Raise UsageError if the cluster cannot apply this type of partition."""
    has_packet_options = options.reset or options.degrades or options.port is not None
    only_links = bool(options.links)
    firewall_problem = stalls.refusal(
        inventory, packet_options=has_packet_options, only_links=only_links
    )
    if firewall_problem:
        raise UsageError(firewall_problem)

    if only_links:  # --links works even if the cluster has only one host
        return
    if reason := refusal(inventory):
        raise UsageError(reason)


def _validate_topology_options(options: PartitionOptions) -> None:
    """Raise UsageError unless the options select the links in at most one way."""
    if len(options.topologies) > 1:
        first, second, *_ = options.topologies
        raise UsageError(
            f"{first} and {second} cannot be used together. Run `fab partition` once for each."
        )

    for option, value in options.topologies.items():
        if value == "":
            raise UsageError(
                f"{option} must not be empty. Run `fab --help partition` for examples."
            )

    if options.seed is not None and not options.random:
        raise UsageError("--seed requires --random.")


def _parse_named_hosts(inventory: Inventory, options: PartitionOptions) -> ParsedPartition:
    """Parse a partition whose option lists hosts, pairs of hosts or groups of hosts."""
    host_names = [host.name for host in inventory.hosts]
    topologies = options.topologies or {"--isolate": host_names[-1]}
    [(option, value)] = topologies.items()  # using more than one has already been rejected

    separator = "|" if options.groups else ","
    items = listed(value, separator)
    if options.between:
        items = _join_bare_pair(items)
    arguments = f"{option} '{separator.join(items)}'"

    if options.links:
        links = _parse_pairs(option, items, host_names)
        _validate_links(inventory, links)
        spec = _build_spec(options, links=links)
    else:
        cuts = _selected_cuts(options, option, items, host_names)
        spec = _build_spec(options, cuts=cuts)
    return ParsedPartition(spec, arguments)


def _selected_cuts(
    options: PartitionOptions, option_name: str, items: list[str], host_names: list[str]
) -> Cuts:
    """Return the cuts that the items of --between, --one-way, --groups or --isolate select."""
    if options.between:
        return topology.both_ways(_parse_cuts(option_name, items, host_names))
    if options.one_way:
        return _parse_cuts(option_name, items, host_names)
    if options.groups:
        return _parse_groups(items, host_names)

    _require_known_hosts(option_name, items, host_names)
    return topology.isolate(host_names, items)


def _require_known_hosts(option: str, names: list[str], host_names: list[str]) -> None:
    for name in names:
        if name not in host_names:
            choices = ", ".join(host_names)
            raise UsageError(f"Unknown host {name!r} in {option}. Choose from {choices}.")


def _parse_pairs(option: str, items: list[str], host_names: list[str]) -> Cuts:
    """Parse items such as "h1:h2" into pairs of host names."""
    for item in items:
        if item.count(":") != 1:
            raise UsageError(f"{option} takes pairs of hosts such as h1:h2,h3:h1, got {item!r}.")

    pairs = []
    for item in items:
        source, destination = listed(item, ":")
        _require_known_hosts(option, [source, destination], host_names)
        pairs.append((source, destination))
    return frozenset(pairs)


def _parse_cuts(option: str, items: list[str], host_names: list[str]) -> Cuts:
    """Like `_parse_pairs`, but the hosts in each pair must be different."""
    cuts = _parse_pairs(option, items, host_names)
    for sender, receiver in cuts:
        if sender == receiver:
            raise UsageError(f"{option} needs two different hosts, got {sender}:{receiver}.")
    return cuts


def _join_bare_pair(items: list[str]) -> list[str]:
    """Rewrite two bare host names, as in h1,h2 or h1|h2 or ("h1", "h2"), as the pair h1:h2."""
    names = listed(items, "|")
    is_bare_pair = len(names) == 2 and not any(":" in name for name in names)
    return [":".join(names)] if is_bare_pair else items


def _parse_groups(items: list[str], host_names: list[str]) -> Cuts:
    """Parse groups such as "h1" and "h2,h3", and return the cuts that separate them."""
    groups = [listed(item) for item in items]
    grouped_names = [name for group in groups for name in group]
    _require_known_hosts("--groups", grouped_names, host_names)

    for name in host_names:
        if name not in grouped_names:
            raise UsageError(
                f"{name} is missing from --groups. List every host, as in 'h1|h2,h3', or use"
                " --between h1:h2 to cut a single link."
            )

    cuts = topology.groups(host_names, groups)
    if not cuts:
        raise UsageError(
            "--groups would have no effect, because every pair of hosts shares a group."
        )
    return cuts


def _validate_links(inventory: Inventory, links: Cuts) -> None:
    """Raise UsageError unless these links from workers to Redis can be cut."""
    if inventory.redis.replication != "crdt" and inventory.worker_user == inventory.redis_user:
        raise UsageError(
            "--links needs root in this replication mode. Without root, the Redis servers run as"
            " the same user as the workers and would be disconnected too."
        )

    redis_hosts = [host.name for host in inventory.redis_hosts]
    if not redis_hosts:
        raise UsageError(
            "--links needs workers and Redis, but this cluster has neither. Use --one-way instead."
        )

    for _, destination in links:
        if destination not in redis_hosts:
            raise UsageError(
                f"--links cannot target {destination}, which has no Redis. Choose from"
                f" {', '.join(redis_hosts)}."
            )


def _build_spec(
    options: PartitionOptions, cuts: Cuts = frozenset(), links: Cuts = frozenset()
) -> PartitionSpec:
    """Combine the selected cuts or links with the options that say how to affect them."""
    _validate_effect_options(options, has_links=bool(links))
    return PartitionSpec(
        cuts=cuts,
        links=links,
        rate=_parse_rate(options.rate),
        delay=DELAY.optional("--delay", options.delay, 0.0),
        jitter=DELAY.optional("--jitter", options.jitter, 0.0),
        loss=LOSS.optional("--loss", options.loss, None),
        ports=_parse_ports(options.port),
        reset=options.reset,
    )


def _validate_effect_options(options: PartitionOptions, *, has_links: bool) -> None:
    """Raise UsageError if the options that say what happens to packets do not go together."""
    if options.reset and options.degrades:
        raise UsageError(
            "--reset cannot be used with --loss, --rate or --delay, because it leaves no traffic to"
            " slow down. Choose one of them."
        )
    if options.jitter is not None and options.delay is None:
        raise UsageError("--jitter requires --delay.")

    if has_links and (options.rate or options.delay is not None):
        raise UsageError(
            "--links can be combined with --reset or with --loss, but not with --rate or --delay."
        )
    if has_links and options.port is not None:
        raise UsageError("--links always applies to the Redis port and cannot be used with --port.")


def _parse_rate(rate: TextOption) -> str:
    if rate is None:
        return ""
    if not RATE.fullmatch(rate):
        raise UsageError(
            "--rate must be an integer from 1 to 999999 followed by kbit, mbit or gbit (such as"
            f" 500kbit), got {rate!r}."
        )
    return rate


def _parse_ports(value: ListOption) -> tuple[int, ...]:
    """Return the ports in --port, sorted and without duplicates."""
    ports = {PORT.option("--port", item) for item in listed(value)}
    return tuple(sorted(ports))
