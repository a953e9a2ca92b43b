"""Add and remove a fault's iptables rules, as planned in faultline/faults/network/.

Each fault has its own chains. INPUT and OUTPUT jump to these chains first, so that no other rule
can accept a packet before ours see it. Healing empties and deletes the chains by name. It never
lists a table, because iptables cannot list one that contains a native nftables rule.

Someone may save the ruleset during a fault and load it later. Every rule must therefore survive
`nft list ruleset`, and each chain starts with a rule that skips the rest after the deadline.

leak_detection.py checks that the rules keep working.
"""

import math
import re
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from typing import NamedTuple, NotRequired, TypedDict

from provision.agent.system_commands import run

#: The table for the rules that count what gets past a fault. Packets reach it after the mangle and
#: filter tables, even if a rule there has accepted them.
WITNESS_TABLE = "security"
#: The comment on a rule that matches nothing, but whose packet counter starts at 1. If the counter
#: is 0, someone has reset the chain's counters.
RESET_DETECTOR = "detects-counter-resets"


class Rule(TypedDict):
    """An iptables rule, or an ip6tables rule if `ipv6` is set.

    `hook` is INPUT or OUTPUT, and `text` is the rest of the rule, such as "-s 10.0.0.1 -j DROP".
    A fault's first rule may have `probes`, the number of packets with which we measure the fault,
    and `blocks`, the addresses of the hosts with which the fault drops every packet in a direction.
    """

    table: str
    hook: str
    text: str
    ipv6: NotRequired[bool]
    probes: NotRequired[int]
    blocks: NotRequired[list[str]]


class Chain(NamedTuple):
    """A chain. `family` is "ip" or "ip6", and `hook` is the built-in chain that leads to it."""

    family: str
    table: str
    hook: str
    name: str

    @property
    def program(self) -> str:
        return f"{self.family}tables"

    @property
    def parent(self) -> "Chain":
        """The built-in chain that jumps to this one."""
        return self._replace(name=self.hook)

    @property
    def is_witness(self) -> bool:
        return self.table == WITNESS_TABLE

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

    def move_to_front(self) -> None:
        """Make the jump to this chain the first rule of its hook again, atomically."""
        if self.try_change(f"-D {self.hook} -j {self.name}", f"-I {self.hook} 1 -j {self.name}"):
            return
        insert = f"insert rule {self.family} {self.table} {self.hook} counter jump {self.name}"
        run("nft", f"{self._nft_unhook_command()}; {insert}")

    def delete(self) -> None:
        """Delete the chain, its rules and the jump to it, if they exist."""
        # Declaring a chain empties it, or creates it if it is missing.
        empty, delete = f":{self.name} -", f"-X {self.name}"
        unhook = f"-D {self.hook} -j {self.name}"
        if self.try_change(empty, unhook, delete) or self.try_change(empty, delete):
            return
        if self.is_witness and not self.try_change():  # this kernel does not have the table
            return
        self.change(empty)
        try:
            while not self.try_change(empty, delete):  # restoring saved rules can repeat the jump
                if not self.try_change(unhook):
                    run("nft", self._nft_unhook_command())
        except OSError as error:
            raise OSError(
                f"The {self.program} chain {self.name} no longer affects traffic, but the jump to"
                " it could not be removed. Make sure that the nftables package is installed, and"
                f" run `fab heal`. The error was: {error}"
            ) from None

    def _nft_unhook_command(self) -> str:
        """Return the nft command that removes the jump to this chain.

        iptables cannot find a jump if a native nftables rule precedes it.
        """
        hook = f"{self.family} {self.table} {self.hook}"
        rules = run("nft", "--handle", f"list chain {hook}")
        if not (jump := re.search(rf" jump {re.escape(self.name)} # handle (\d+)$", rules, re.M)):
            raise OSError(f"The jump is not in {self.hook}.")
        return f"delete rule {hook} handle {jump[1]}"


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


def add(cluster: str, fault: str, rules: Sequence[Rule], until: float) -> None:
    """Create a fault's chains and rules, which stop matching at the Unix time `until`."""
    planned = lines(cluster, fault, rules)
    for ours, appends in planned.items():
        if ours.is_witness:
            continue
        try:
            _create(ours, appends, until)
        except OSError as error:
            reason = " ".join(str(error).split())
            raise type(error)(
                f"Could not add {ours.program} rules to {ours.hook}."
                f" {_remedy(ours, appends, reason)} The error was: {reason}"
            ) from None

    # The witnesses come last, or they would count the packets that crossed before the fault began.
    for ours, appends in planned.items():
        if ours.is_witness:
            with suppress(OSError):  # the fault works without them, and `fab doctor` warns
                _create(ours, appends, until)


def _create(ours: Chain, appends: list[str], until: float) -> None:
    commands = [f"-N {ours.name}", *appends, f"-I {ours.hook} 1 -j {ours.name}"]
    if not ours.is_witness:
        # Protocol 255 is reserved, so no packet has it.
        detector = f"-p 255 -m comment --comment {RESET_DETECTOR} -c 1 0 -j RETURN"
        commands.append(f"-A {ours.name} {detector}")

    expiry = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(math.ceil(until)))
    expire = f"-I {ours.name} 1 -m time --datestart {expiry} -j RETURN"
    if not ours.try_change(*commands, expire):  # some kernels lack the time match
        ours.change(*commands)


def _remedy(ours: Chain, appends: list[str], error: str) -> str:
    """Return advice for a chain that could not be created."""
    if "lock file" in error:
        return "Check that /run/xtables.lock is writable on the host."
    if "CHAIN_ADD failed" in error or "CHAIN_UPDATE failed" in error:
        return (
            f"If nftables defines that chain in `table {ours.family} {ours.table}` with a custom"
            " priority, rename the chain. Otherwise, run `fab doctor`."
        )
    if _lacks_target(ours, appends, "REJECT"):
        return f"--reset needs the REJECT target. Try `modprobe {ours.family}t_REJECT` as root."
    if _lacks_target(ours, appends, "CONNMARK", "--set-mark 0"):
        return "--links needs the CONNMARK target. Try `modprobe xt_connmark` as root."
    return "Run `fab doctor` for advice."


def _lacks_target(ours: Chain, appends: list[str], target: str, options: str = "") -> bool:
    """Return True if the rules need a target, and the kernel does not accept it."""
    if not any(f"-j {target}" in line for line in appends):
        return False
    trial = f"-A {ours.name} -j {target} {options}"
    return not ours.try_change(f"-N {ours.name}", trial, f"-F {ours.name}", f"-X {ours.name}")


def remove(cluster: str, fault: str, rules: Sequence[Rule]) -> None:
    """Delete a fault's chains. If one cannot be deleted, delete the others and raise OSError."""
    with ExitStack() as steps:
        for ours in lines(cluster, fault, rules):
            steps.callback(ours.delete)


def chains(cluster: str) -> set[Chain]:
    """Return the chains of a cluster's faults, including any that a saved ruleset brought back."""
    ours, found = rf"FL-{re.escape(cluster)}-(in|out)-[0-9a-f]{{6}}", set()
    for family, table, listing in _tables():
        for match in re.finditer(rf"^(?::|\tchain )({ours}) ", listing, re.M):
            found.add(Chain(family, table, f"{match[2].upper()}PUT", match[1]))
    return found


def _tables() -> Iterator[tuple[str, str, str]]:
    """Yield each table's family, name and listing. Neither tool can list every kind of table."""
    for family in ("ip", "ip6"):
        with suppress(OSError):
            saved = run(f"{family}tables-save")
            for table, listing in re.findall(r"(?ms)^\*(\w+)$(.*?)^COMMIT", saved):
                yield family, table, listing
    with suppress(OSError):
        yield from re.findall(r"(?ms)^table (ip6?) (\w+) (.*?)^}", run("nft", "list", "chains"))


def ipv6_error() -> str:
    """Return the reason why ip6tables does not work on this host, or "" if it does."""
    try:
        run("ip6tables-restore", "-w", "--noflush", "--test", stdin="*filter\nCOMMIT\n")
    except TimeoutError:
        raise
    except OSError as error:
        return str(error).splitlines()[0]
    return ""
