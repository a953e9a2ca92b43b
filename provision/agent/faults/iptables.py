"""Add and remove the iptables rules of a fault. faultline/faults/network/ decides what they are.

The rules are in our own chains, which are named after the cluster. INPUT and OUTPUT jump to these
first, so that no other rule accepts a packet earlier. Each rule has its fault's ID as a comment, by
which it is removed, and a chain is removed with its last rule. Other rules are never touched.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import TypedDict

from provision.agent.commands import run


class Rule(TypedDict):
    """`hook` is INPUT or OUTPUT. `text` is the rest of the rule, such as "-s 10.0.0.1 -j DROP"."""

    table: str
    hook: str
    text: str


def chain(cluster: str, hook: str) -> str:
    """Return the name of our chain, at most 28 characters: a cluster's name has at most 12."""
    return f"FL-{cluster}-{hook.removesuffix('PUT').lower()}"


def line(cluster: str, fault: str, rule: Rule) -> str:
    """Return the arguments with which iptables appends a rule."""
    return f"-A {chain(cluster, rule['hook'])} -m comment --comment {fault} {rule['text']}"


def listing(table: str) -> list[str]:
    return run("iptables", "-w", "-t", table, "-S").splitlines()


def add(cluster: str, fault: str, rules: Sequence[Rule]) -> None:
    """Add each table's rules in one step, with our chains and their jumps if they are missing."""
    # List all tables first: if one is missing, `remove` fails too, so nothing may be added.
    present = {table: listing(table) for table in _hooks(rules)}
    for table, hooks in _hooks(rules).items():
        lines = []
        for hook in hooks:
            name = chain(cluster, hook)
            if f"-N {name}" not in present[table]:
                lines.append(f"-N {name}")
            if f"-A {hook} -j {name}" not in present[table]:
                lines.append(f"-I {hook} 1 -j {name}")
        lines += [line(cluster, fault, rule) for rule in rules if rule["table"] == table]
        _restore(table, lines)


def remove(cluster: str, fault: str, rules: Sequence[Rule]) -> None:
    """Remove a fault's rules, and our chains if they are then empty."""
    for table, hooks in _hooks(rules).items():
        present = listing(table)
        for hook in hooks:
            name = chain(cluster, hook)
            in_chain = [rule for rule in present if rule.startswith(f"-A {name} ")]
            ours = [rule for rule in in_chain if fault in rule.replace('"', "").split()]
            if ours:
                _restore(table, [f"-D{rule.removeprefix('-A')}" for rule in ours])
            if ours == in_chain and f"-N {name}" in present:
                jumps = [f"-D {hook} -j {name}"] * present.count(f"-A {hook} -j {name}")
                with suppress(OSError):  # another fault may have begun to use it
                    _restore(table, [*jumps, f"-X {name}"])


def _hooks(rules: Sequence[Rule]) -> dict[str, set[str]]:
    hooks: dict[str, set[str]] = {}
    for rule in rules:
        hooks.setdefault(rule["table"], set()).add(rule["hook"])
    return hooks


def _restore(table: str, lines: list[str]) -> None:
    run("iptables-restore", "-w", "--noflush", stdin="\n".join([f"*{table}", *lines, "COMMIT\n"]))
