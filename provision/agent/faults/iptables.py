"""Add and remove a fault's iptables rules, as planned in faultline/cluster/faults/network/.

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
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import cache
from pathlib import Path
from typing import NamedTuple, NotRequired, TypedDict

from provision.agent.system_commands import run

#: The table for the rules that count what gets past a fault. Packets reach it after the mangle and
#: filter tables, even if a rule there has accepted them.
WITNESS_TABLE = "security"
#: The comment on a rule that matches nothing, but whose packet counter starts at 1. If the counter
#: is 0, someone has reset the chain's counters.
RESET_DETECTOR = "detects-counter-resets"
#: That rule. No packet has the reserved protocol 255, and `-c` sets the packet and byte counters.
RESET_DETECTOR_RULE = f"-p 255 -m comment --comment {RESET_DETECTOR} -c 1 0 -j RETURN"
#: A table in the output of iptables-save, and in the output of nft.
IPTABLES_TABLE = r"(?ms)^\*(?P<name>\w+)$(?P<text>.*?)^COMMIT"
NFT_TABLE = r"(?ms)^table (?P<family>ip6?) (?P<name>\w+) (?P<text>.*?)^}"


class Rule(TypedDict):
    """An iptables rule, or an ip6tables rule if `ipv6` is set.

    `hook` is INPUT or OUTPUT, and `text` is the rest of the rule, such as "-s 10.0.0.1 -j DROP".
    """

    table: str
    hook: str
    text: str
    ipv6: NotRequired[bool]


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

    def change(self, *lines: str, check: bool = True) -> bool:
        """Run several iptables commands on the chain's table, atomically.

        If they are rejected, raise OSError, or return False if `check` is off. A timeout always
        raises TimeoutError, because the commands may have taken effect.
        """
        return _restore(self.program, {self.table: lines}, check=check)

    def move_to_front(self) -> None:
        """Make the jump to this chain the first rule of its hook again, atomically."""
        if self.change(self._unhook_line, f"-I {self.hook} 1 -j {self.name}", check=False):
            return
        insert = f"insert rule {self.family} {self.table} {self.hook} counter jump {self.name}"
        run("nft", f"{self._nft_unhook_command()}; {insert}")

    @property
    def deletion(self) -> list[str]:
        """The commands that delete the chain, provided that exactly one rule jumps to it."""
        return [self._empty_line, self._unhook_line, self._delete_line]

    def delete(self) -> None:
        """Delete the chain, its rules and the jump to it, if they exist."""
        if self.change(*self.deletion, check=False):
            return
        if self.change(self._empty_line, self._delete_line, check=False):  # there was no jump
            return
        if self.is_witness and not self._has_table():  # so the chain was never created
            return
        self._delete_step_by_step()

    def _delete_step_by_step(self) -> None:
        """Delete a chain that has several jumps to it, or one that only nft can remove."""
        # Empty the chain first, so that the fault ends even if its jumps cannot be removed.
        self.change(self._empty_line)
        try:
            while not self.change(self._empty_line, self._delete_line, check=False):
                self._remove_jump()  # restoring saved rules can repeat the jump
        except OSError as error:
            raise OSError(
                f"The {self.program} chain {self.name} no longer affects traffic, but the jump to"
                " it could not be removed. Make sure that the nftables package is installed, and"
                f" run `fab heal`. The error was: {error}"
            ) from None

    @property
    def _empty_line(self) -> str:
        return f":{self.name} -"  # declaring a chain empties it, or creates it if it is missing

    @property
    def _unhook_line(self) -> str:
        return f"-D {self.hook} -j {self.name}"

    @property
    def _delete_line(self) -> str:
        return f"-X {self.name}"

    def _has_table(self) -> bool:
        """Return True if the kernel has the chain's table, and so accepts an empty change to it."""
        return self.change(check=False)

    def _remove_jump(self) -> None:
        if not self.change(self._unhook_line, check=False):
            run("nft", self._nft_unhook_command())

    def _nft_unhook_command(self) -> str:
        """Return the nft command that removes the jump to this chain.

        iptables cannot find a jump if a native nftables rule precedes it.
        """
        hook = f"{self.family} {self.table} {self.hook}"
        listing = run("nft", "--handle", f"list chain {hook}")

        jump = re.search(rf" jump {re.escape(self.name)} # handle (?P<handle>\d+)$", listing, re.M)
        if not jump:
            raise OSError(f"The jump is not in {self.hook}.")
        return f"delete rule {hook} handle {jump['handle']}"


class TableListing(NamedTuple):
    """A table as iptables-save or nft prints it."""

    family: str
    name: str
    text: str


def _restore(program: str, lines_by_table: Mapping[str, Sequence[str]], *, check: bool) -> bool:
    """Change tables one after another, each atomically. See `Chain.change` for the outcomes."""
    script = []
    for table, table_lines in lines_by_table.items():
        script += [f"*{table}", *table_lines, "COMMIT"]

    try:
        run(f"{program}-restore", "-w", "--noflush", stdin="\n".join(script) + "\n")
    except OSError as error:
        if check or isinstance(error, TimeoutError):
            raise
        return False
    return True


def _change_together(lines_by_chain: Mapping[Chain, Sequence[str]]) -> bool:
    """Change chains with as few commands as possible, because starting one is most of the cost.

    Return False if a change is rejected. Some of the others may have been made.
    """
    scripts: dict[str, dict[str, list[str]]] = defaultdict(lambda: defaultdict(list))
    for chain, chain_lines in lines_by_chain.items():
        scripts[chain.program][chain.table] += chain_lines
    return all(_restore(program, tables, check=False) for program, tables in scripts.items())


def chain_suffix(fault_id: str) -> str:
    """Return the end of the names of a fault's chains, such as 1a2b3c for partition-1a2b3c."""
    _, _, suffix = fault_id.rpartition("-")
    return suffix


def chain_for(cluster: str, fault_id: str, rule: Rule) -> Chain:
    """Return the chain that a rule belongs in, such as FL-demo-in-1a2b3c for partition-1a2b3c.

    Cluster names have at most 12 characters, so the name stays within the limit of 28.
    """
    direction = rule["hook"].removesuffix("PUT").lower()  # "in" or "out"
    name = f"FL-{cluster}-{direction}-{chain_suffix(fault_id)}"

    family = "ip6" if rule.get("ipv6") else "ip"
    return Chain(family, rule["table"], rule["hook"], name)


def lines(cluster: str, fault_id: str, rules: Sequence[Rule]) -> dict[Chain, list[str]]:
    """Return the iptables arguments that append each rule, grouped by chain."""
    lines_by_chain: dict[Chain, list[str]] = {}
    for rule in rules:
        chain = chain_for(cluster, fault_id, rule)
        line = f"-A {chain.name} -m comment --comment {fault_id} {rule['text']}"
        lines_by_chain.setdefault(chain, []).append(line)
    return lines_by_chain


def add(cluster: str, fault_id: str, rules: Sequence[Rule], until: float) -> None:
    """Create a fault's chains and rules, which stop matching at the Unix time `until`."""
    lines_by_chain = lines(cluster, fault_id, rules)
    expiry = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(math.ceil(until)))

    # Witness chains count the packets that get past the fault. They come last, or they would also
    # count the packets that crossed before it began. IPv4 has most traffic, so it precedes IPv6.
    in_order = sorted(lines_by_chain, key=lambda chain: (chain.is_witness, chain.family))
    creations = {chain: _creation(chain, lines_by_chain[chain], expiry) for chain in in_order}
    if _change_together(creations):
        return

    # Start again, to find out which chain the kernel rejects, and whether we can do without it.
    for chain in in_order:
        with suppress(OSError):  # whatever is wrong, adding the chain will report it
            chain.delete()
    for chain in in_order:
        _add_alone(chain, lines_by_chain[chain], expiry)


def _creation(chain: Chain, rule_lines: list[str], expiry: str | None) -> list[str]:
    """Return the commands that create a chain, whose rules are skipped from `expiry` on."""
    commands = [f"-N {chain.name}", *rule_lines, f"-I {chain.hook} 1 -j {chain.name}"]
    if not chain.is_witness:
        commands.append(f"-A {chain.name} {RESET_DETECTOR_RULE}")
    if expiry:
        commands.append(f"-I {chain.name} 1 -m time --datestart {expiry} -j RETURN")
    return commands


def _add_alone(chain: Chain, rule_lines: list[str], expiry: str) -> None:
    try:
        if not chain.change(*_creation(chain, rule_lines, expiry), check=False):
            chain.change(*_creation(chain, rule_lines, None))  # some kernels lack the time match
    except OSError as error:
        if chain.is_witness:  # the fault works without it, and `fab doctor` warns
            return
        reason = " ".join(str(error).split())
        remedy = _remedy(chain, rule_lines, reason)
        error_class = type(error)  # the caller treats a TimeoutError differently
        raise error_class(
            f"Could not add {chain.program} rules to {chain.hook}. {remedy} The error was: {reason}"
        ) from None


def _remedy(chain: Chain, rule_lines: list[str], error: str) -> str:
    """Return advice for a chain that could not be created."""
    if "lock file" in error:
        return "Check that /run/xtables.lock is writable on the host."
    if "CHAIN_ADD failed" in error or "CHAIN_UPDATE failed" in error:
        return (
            f"If nftables defines that chain in `table {chain.family} {chain.table}` with a custom"
            " priority, rename the chain. Otherwise, run `fab doctor`."
        )
    if _lacks_target(chain, rule_lines, "REJECT"):
        return f"--reset needs the REJECT target. Try `modprobe {chain.family}t_REJECT` as root."
    if _lacks_target(chain, rule_lines, "CONNMARK", "--set-mark 0"):
        return "--links needs the CONNMARK target. Try `modprobe xt_connmark` as root."
    return "Run `fab doctor` for advice."


def _lacks_target(chain: Chain, rule_lines: list[str], target: str, options: str = "") -> bool:
    """Return True if the rules need a target, and the kernel does not accept it."""
    if not any(f"-j {target}" in line for line in rule_lines):
        return False
    trial = f"-A {chain.name} -j {target} {options}"
    commands = [f"-N {chain.name}", trial, f"-F {chain.name}", f"-X {chain.name}"]
    return not chain.change(*commands, check=False)


def remove(cluster: str, fault_id: str, rules: Sequence[Rule]) -> None:
    """Delete a fault's chains. If one cannot be deleted, delete the others and raise OSError."""
    fault_chains = lines(cluster, fault_id, rules)
    with suppress(TimeoutError):  # each chain gets another chance below
        if _change_together({chain: chain.deletion for chain in fault_chains}):
            return

    with ExitStack() as steps:
        for chain in fault_chains:
            steps.callback(chain.delete)


def chains(cluster: str) -> set[Chain]:
    """Return the chains of a cluster's faults, including any that a saved ruleset brought back."""
    name_pattern = rf"FL-{re.escape(cluster)}-(?P<direction>in|out)-[0-9a-f]{{6}}"
    # iptables-save declares a chain as ":NAME", and nft as "chain NAME".
    declaration = rf"^(?::|\tchain )(?P<name>{name_pattern}) "

    fault_chains = set()
    for table in _tables():
        for match in re.finditer(declaration, table.text, re.M):
            hook = "INPUT" if match["direction"] == "in" else "OUTPUT"
            fault_chains.add(Chain(table.family, table.name, hook, match["name"]))
    return fault_chains


def _tables() -> Iterator[TableListing]:
    """Yield the tables from both nft and iptables, because neither can list every kind."""
    families = ["ip", "ip6"]
    with suppress(OSError):
        output = run("nft", "list", "chains")
        for family, name, text in re.findall(NFT_TABLE, output):
            yield TableListing(family, name, text)
        families = [family for family in families if _has_legacy_tables(family)]

    for family in families:
        with suppress(OSError):
            output = run(f"{family}tables-save")
            for name, text in re.findall(IPTABLES_TABLE, output):
                yield TableListing(family, name, text)


def _has_legacy_tables(family: str) -> bool:
    """Return True if iptables-legacy is in use, whose tables nft cannot see."""
    try:
        return bool(Path(f"/proc/thread-self/net/{family}_tables_names").read_text())
    except FileNotFoundError:  # its kernel module is not loaded
        return False


def ipv6_error() -> str:
    """Return the reason why ip6tables does not work on this host, or "" if it does."""
    try:
        _try_ip6tables()
    except TimeoutError:
        raise
    except OSError as error:
        return str(error).splitlines()[0]
    return ""


@cache  # only a success is remembered, so the user can fix a failure without a new agent
def _try_ip6tables() -> None:
    run("ip6tables-restore", "-w", "--noflush", "--test", stdin="*filter\nCOMMIT\n")
