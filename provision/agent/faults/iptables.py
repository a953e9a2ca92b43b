"""Add and remove a fault's iptables rules, as planned in faultline/faults/network/.

Each fault has its own chains. INPUT and OUTPUT jump to these chains first, so that no other rule
can accept a packet before ours see it. Healing empties and deletes the chains by name. It never
lists a table, because iptables cannot list one that contains a native nftables rule.
"""

import re
from collections.abc import Sequence
from contextlib import ExitStack
from typing import NamedTuple, NotRequired, TypedDict

from provision.agent.commands import run


class Rule(TypedDict):
    """An iptables rule, or an ip6tables rule if `ipv6` is set.

    `hook` is INPUT or OUTPUT, and `text` is the rest of the rule, such as "-s 10.0.0.1 -j DROP".
    """

    table: str
    hook: str
    text: str
    ipv6: NotRequired[bool]


class Chain(NamedTuple):
    """One of our chains. `family` is "ip" or "ip6", and `hook` is the chain that jumps to it."""

    family: str
    table: str
    hook: str
    name: str

    @property
    def program(self) -> str:
        return f"{self.family}tables"

    def change(self, *lines: str) -> None:
        """Run several iptables commands on the chain's table, atomically."""
        script = "\n".join([f"*{self.table}", *lines, "COMMIT\n"])
        run(f"{self.program}-restore", "-w", "--noflush", stdin=script)

    def try_change(self, *lines: str) -> bool:
        """Like `change`, but return False if the commands are rejected."""
        try:
            self.change(*lines)
        except TimeoutError:
            raise
        except OSError:
            return False
        return True

    def delete(self) -> None:
        """Delete the chain, its rules and the jump to it, if they exist."""
        # Declaring a chain empties it, or creates it if it is missing.
        empty, delete = f":{self.name} -", f"-X {self.name}"
        unhook = f"-D {self.hook} -j {self.name}"
        if self.try_change(empty, unhook, delete) or self.try_change(empty, delete):
            return
        self.change(empty)
        try:
            while not self.try_change(empty, delete):  # restoring saved rules can repeat the jump
                if not self.try_change(unhook):
                    self._unhook_with_nft()
        except OSError as error:
            raise OSError(
                f"The {self.program} chain {self.name} no longer affects traffic, but the jump to"
                " it could not be removed. Make sure that the nftables package is installed, and"
                f" run `fab heal`. The error was: {error}"
            ) from None

    def _unhook_with_nft(self) -> None:
        """Remove a jump that iptables cannot find because a native nftables rule precedes it."""
        hook = self.family, self.table, self.hook
        rules = run("nft", "--handle", "list", "chain", *hook)
        if not (jump := re.search(rf" jump {re.escape(self.name)} # handle (\d+)$", rules, re.M)):
            raise OSError(f"The jump is not in {self.hook}.")
        run("nft", "delete", "rule", *hook, "handle", jump[1])


def chain(cluster: str, fault: str, rule: Rule) -> Chain:
    """Return the chain that a rule belongs in, such as FL-demo-in-1a2b3c for partition-1a2b3c.

    Cluster names have at most 12 characters, so the name stays within the limit of 28.
    """
    parts = "FL", cluster, rule["hook"].removesuffix("PUT").lower(), fault.rpartition("-")[2]
    family = "ip6" if rule.get("ipv6") else "ip"
    return Chain(family, rule["table"], rule["hook"], "-".join(filter(None, parts)))


def lines(cluster: str, fault: str, rules: Sequence[Rule]) -> dict[Chain, list[str]]:
    """Return the iptables arguments that append each rule, grouped by chain."""
    found: dict[Chain, list[str]] = {}
    for rule in rules:
        ours = chain(cluster, fault, rule)
        line = f"-A {ours.name} -m comment --comment {fault} {rule['text']}"
        found.setdefault(ours, []).append(line)
    return found


def add(cluster: str, fault: str, rules: Sequence[Rule]) -> None:
    """Create a fault's chains and rules."""
    for ours, appends in lines(cluster, fault, rules).items():
        try:
            ours.change(f"-N {ours.name}", *appends, f"-I {ours.hook} 1 -j {ours.name}")
        except OSError as error:
            raise type(error)(
                f"Could not add {ours.program} rules to {ours.hook}. If nftables defines that chain"
                f" in `table {ours.family} {ours.table}` with a custom priority, rename the chain."
                f" Otherwise, run `fab doctor`. The error was: {' '.join(str(error).split())}"
            ) from None


def remove(cluster: str, fault: str, rules: Sequence[Rule]) -> None:
    """Delete a fault's chains. If one cannot be deleted, delete the others and raise OSError."""
    with ExitStack() as steps:
        for ours in lines(cluster, fault, rules):
            steps.callback(ours.delete)


def remove_shared(cluster: str, fault: str, rules: Sequence[Rule]) -> None:
    """Remove the rules of a fault from an older version, in which all faults shared chains."""
    with ExitStack() as steps:
        for shared in {chain(cluster, "", rule) for rule in rules}:
            steps.callback(_remove_from, shared, fault)


def _remove_from(shared: Chain, fault: str) -> None:
    shared.try_change(f"-N {shared.name}")  # listing a missing chain would fail
    _, *present = run("iptables", "-w", "-t", shared.table, "-S", shared.name).splitlines()
    ours = [rule for rule in present if fault in rule.replace('"', "").split()]
    if ours == present:
        shared.delete()
    else:
        shared.change(*(f"-D{rule.removeprefix('-A')}" for rule in ours))


def ipv6_error() -> str:
    """Return the reason why ip6tables does not work on this host, or "" if it does."""
    try:
        run("ip6tables-restore", "-w", "--noflush", "--test", stdin="*filter\nCOMMIT\n")
    except TimeoutError:
        raise
    except OSError as error:
        return str(error).splitlines()[0]
    return ""
