"""Check that a partition holds, by counting the packets that get past it.

Other programs change the firewall too, and the text of their rules does not tell us which packets
they accept. Instead, each of a partition's chains has a *witness*: a chain in a later table that
matches the same packets, and only counts them.

    peer -> [someone's ACCEPT] -> [our DROP]
                   '------------------------> [witness] -> program

A packet that the witness counts, but that our rules did not let through, proves a leak. The
evidence is the real traffic, because a probe would miss a rule that accepts only one port, one
device or established connections.

A rule that was inserted ahead of ours proves nothing. If no packet has leaked, we move back in
front of it, and the partition continues.
"""

from collections import Counter
from collections.abc import Sequence

from provision.agent.faults import iptables, iptables_listing
from provision.agent.faults.iptables import RESET_DETECTOR, WITNESS_TABLE, Chain, Rule
from provision.agent.faults.iptables_listing import ListedRule, Listings

#: The targets with which a partition acts on a packet.
AFFECTING_TARGETS = ("DROP", "REJECT", "CLASSIFY", "NFQUEUE")
#: The targets of the rules that count a packet and let it continue.
PASSING_TARGETS = ("", "CLASSIFY", "NFQUEUE")


class Reading:
    """A partition's chains and their counters, as the kernel lists them now.

    Listing starts a process for each IP version, so one reading answers every question.
    """

    def __init__(self, cluster: str, fault_id: str, rules: Sequence[Rule]) -> None:
        self._fault_id = fault_id
        self._planned = iptables.lines(cluster, fault_id, rules)
        #: The chains that act on packets, whereas a witness only counts them.
        self._acting = [chain for chain in self._planned if not chain.is_witness]
        parents = [chain.parent for chain in self._planned]
        self._listings = iptables_listing.read([*self._planned, *parents])

    def check(self) -> str:
        """Return the reason why the partition no longer holds, or "" if it does.

        If it holds, also move its chains ahead of any rules that other programs have added.
        Raises OSError if the chains cannot be read.
        """
        for chain in self._acting:
            rules = _rules_of(chain, self._listings)
            listed_rules = [rule for rule in rules if rule.comment == self._fault_id]
            has_lost_rules = len(listed_rules) < len(self._planned[chain])
            if has_lost_rules or _has_lost_jump(chain, self._listings):
                return "its firewall rules were removed or replaced"
            if _has_leaked(chain, self._listings):
                return "another firewall rule let its packets through"

        for chain in self._planned:
            if _is_behind_foreign_rule(chain, self._listings):
                chain.move_to_front()
        return ""

    def affected_packets(self, probes: int) -> int | None:
        """Return how many packets the partition's rules have acted on, apart from our `probes`.

        Return None if any of its chains is gone or cannot be read.
        """
        if not all(self._listings.get(chain) for chain in self._acting):
            return None
        affected = sum(_count(self._listings[chain], AFFECTING_TARGETS) for chain in self._acting)
        return max(0, affected - probes)

    def dropped_packets(self) -> dict[str, int]:
        """Return how many packets the partition has dropped, by the address of the other host.

        The result is empty if any packet has leaked, or if the chains cannot be read.
        """
        dropped = Counter[str]()
        for chain in self._acting:
            if chain not in self._listings or _has_leaked(chain, self._listings):
                return {}
            for rule in self._listings[chain]:
                if rule.target == "DROP":
                    dropped[rule.address] += rule.packets
        return dict(dropped)


def _has_leaked(chain: Chain, listings: Listings) -> bool:
    """Return True if more packets got past a chain than its rules allowed."""
    packets_past = _count_packets_past(chain, listings)

    allows_some_packets = any(rule.target in PASSING_TARGETS for rule in listings[chain])
    if not allows_some_packets:
        return packets_past > 0

    # A packet can only bypass the chain through an earlier rule. Without such a rule, do not
    # compare the counts, because NAT can also make them differ.
    if not _is_behind_foreign_rule(chain, listings):
        return False
    return _allowed_fewer_than(chain, packets_past)


def _count_packets_past(chain: Chain, listings: Listings) -> int:
    """Return how many packets got past a chain, as counted by its witness in a later table."""
    witness = chain._replace(table=WITNESS_TABLE)
    return _count(listings.get(witness, []), PASSING_TARGETS)


def _allowed_fewer_than(chain: Chain, packet_count: int) -> bool:
    """Return True if a chain's counters prove that it allowed fewer than `packet_count` packets."""
    # Read our counters again, so that they include every packet that the witness has counted.
    rules = _rules_of(chain, iptables_listing.read([chain]))
    return _counters_are_intact(rules) and _count(rules, PASSING_TARGETS) < packet_count


def _counters_are_intact(rules: Sequence[ListedRule]) -> bool:
    """Return True if nobody has reset a chain's packet counters."""
    return any(rule.comment == RESET_DETECTOR and rule.packets for rule in rules)


def _has_lost_jump(chain: Chain, listings: Listings) -> bool:
    """Return True if the jump to a chain is known to be gone."""
    if chain.parent not in listings:
        return False
    return all(rule.target != chain.name for rule in listings[chain.parent])


def _is_behind_foreign_rule(chain: Chain, listings: Listings) -> bool:
    """Return True if the jump to a chain comes after a rule that does not belong to a fault."""
    targets = [rule.target for rule in listings.get(chain.parent, [])]
    if chain.name not in targets:
        return False
    targets_ahead = targets[: targets.index(chain.name)]
    return not all(target.startswith("FL-") for target in targets_ahead)


def _rules_of(chain: Chain, listings: Listings) -> list[ListedRule]:
    if chain not in listings:
        raise OSError(f"Cannot list the {chain.program} chain {chain.name}.")
    return listings[chain]


def _count(rules: Sequence[ListedRule], targets: Sequence[str]) -> int:
    return sum(rule.packets for rule in rules if rule.target in targets)
