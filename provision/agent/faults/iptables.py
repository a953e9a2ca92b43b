"""Add and remove a fault's iptables rules, as planned in faultline/faults/network/.

The rules live in our own chains, which are named after the cluster. INPUT and OUTPUT jump to these
chains first, so that no other rule can accept a packet before ours see it. Each rule is tagged with
its fault's ID in a comment so that it can be removed later. Empty chains are deleted, and unrelated
rules are never touched.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import TypedDict

from provision.agent.commands import run


class Rule(TypedDict):
    """An iptables rule.

    `hook` is INPUT or OUTPUT, and `text` is the rest of the rule, such as "-s 10.0.0.1 -j DROP".
    """

    table: str
    hook: str
    text: str


def chain(cluster: str, hook: str) -> str:
    """Return the name of the cluster's iptables chain for `hook` (INPUT or OUTPUT).

    Cluster names have at most 12 characters, so the result stays within the 28-character limit on
    chain names.
    """
    return f"FL-{cluster}-{hook.removesuffix('PUT').lower()}"


def line(cluster: str, fault: str, rule: Rule) -> str:
    """Return the iptables arguments that append a rule."""
    return f"-A {chain(cluster, rule['hook'])} -m comment --comment {fault} {rule['text']}"


def listing(table: str) -> list[str]:
    return run("iptables", "-w", "-t", table, "-S").splitlines()


def add(cluster: str, fault: str, rules: Sequence[Rule]) -> None:
    """Add a fault's rules atomically to each table, creating our chains if necessary."""
    # List every table before adding anything. If one is missing, `remove` could not clean up.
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
    """Remove a fault's rules, and delete any of our chains that end up empty."""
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
                with suppress(OSError):  # another fault may have started using the chain
                    _restore(table, [*jumps, f"-X {name}"])


def _hooks(rules: Sequence[Rule]) -> dict[str, set[str]]:
    hooks: dict[str, set[str]] = {}
    for rule in rules:
        hooks.setdefault(rule["table"], set()).add(rule["hook"])
    return hooks


def _restore(table: str, lines: list[str]) -> None:
    run("iptables-restore", "-w", "--noflush", stdin="\n".join([f"*{table}", *lines, "COMMIT\n"]))
