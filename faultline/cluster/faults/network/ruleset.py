"""Collect a host's iptables rules, and give each one a witness.

A witness rule matches the same packets in a later table, and counts the ones that got through. See
provision/agent/faults/leak_detection.py.
"""

from __future__ import annotations

from typing import NamedTuple

from provision.agent.faults.iptables import WITNESS_TABLE, Rule


class Match(NamedTuple):
    """The packets in the INPUT or OUTPUT `hook` that meet a `condition`, such as "-p tcp"."""

    hook: str
    condition: str
    ipv6: bool = False

    def narrowed(self, condition: str) -> Match:
        """Return a match for those of the packets that also meet another condition."""
        return self._replace(condition=f"{self.condition} {condition}".strip())


class Ruleset:
    """The rules of one partition on one host, in the order in which they were added."""

    def __init__(self) -> None:
        self.rules: list[Rule] = []
        self._added: set[tuple[str, Match, str]] = set()

    def exempt(self, table: str, match: Match) -> None:
        """Let packets skip the rules that follow."""
        self.add(table, match, "-j RETURN")
        self.add(WITNESS_TABLE, match, "-j RETURN")

    def apply(self, table: str, match: Match, action: str) -> None:
        """Apply a fault's action to packets, and count the ones that get through."""
        self.add(table, match, action)
        self.add(WITNESS_TABLE, match)

    def drop(self, match: Match, percent: float | None) -> None:
        """Drop a percentage of the packets at random, or all of them if `percent` is None."""
        if percent is None or percent >= 100:
            self.apply("filter", match, "-j DROP")
            return

        at_random = f"-m statistic --mode random --probability {percent / 100:.6f}"
        self.apply("filter", match, f"{at_random} -j DROP")
        self.add("filter", match)  # counts the survivors, which the witness is expected to see

    def add(self, table: str, match: Match, action: str = "") -> None:
        """Add a single rule, unless it is already there. Without an action, it only counts."""
        key = (table, match, action)
        if key in self._added:
            return
        self._added.add(key)

        text = f"{match.condition} {action}".strip()
        self.rules.append(Rule(table=table, hook=match.hook, text=text, ipv6=match.ipv6))
