"""Add and remove a fault's iptables rules, as planned in faultline/faults/network/.

Each fault has its own chains. INPUT and OUTPUT jump to these chains first, so that no other rule
can accept a packet before ours see it. Healing empties and deletes the chains by name. It never
lists a table, because iptables cannot list one that contains a native nftables rule.

Someone may save the ruleset during a fault and load it later. Every rule must therefore survive
`nft list ruleset`, and each chain starts with a rule that skips the rest after the deadline.
"""

import ipaddress
import math
import re
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from typing import NamedTuple, NotRequired, TypedDict

from provision.agent.system_commands import run


class Rule(TypedDict):
    """An iptables rule, or an ip6tables rule if `ipv6` is set.

    `hook` is INPUT or OUTPUT, and `text` is the rest of the rule, such as "-s 10.0.0.1 -j DROP".
    A fault's first rule may have `probes`, the number of packets with which we measure the fault.
    """

    table: str
    hook: str
    text: str
    ipv6: NotRequired[bool]
    probes: NotRequired[int]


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

    def rules(self) -> list[str]:
        """Return the chain's rules, or [] if it is missing or was replaced with native rules."""
        try:
            return run(self.program, "-w", "-t", self.table, "-S", self.name).splitlines()[1:]
        except OSError as error:
            if re.search("No chain|does not exist|is incompatible", str(error)):
                return []
            raise

    def rules_ahead(self) -> list[str] | None:
        """Return the hook's rules up to the jump to this chain, or None if there is no jump."""
        try:
            listing = run(self.program, "-w", "-t", self.table, "-S", self.hook)
        except TimeoutError:
            raise
        except OSError:  # the hook contains a native nftables rule
            listing = run("nft", "list", "chain", self.family, self.table, self.hook)
        ahead, jump, _ = listing.partition(f" {self.name}\n")
        return ahead.splitlines() if jump else None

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


def add(cluster: str, fault: str, rules: Sequence[Rule], until: float) -> None:
    """Create a fault's chains and rules, which stop matching at the Unix time `until`."""
    expiry = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(math.ceil(until)))
    for ours, appends in lines(cluster, fault, rules).items():
        create = f"-N {ours.name}", *appends, f"-I {ours.hook} 1 -j {ours.name}"
        expire = f"-I {ours.name} 1 -m time --datestart {expiry} -j RETURN"
        try:
            if not ours.try_change(*create, expire):  # some kernels lack the time match
                ours.change(*create)
        except OSError as error:
            remedy = (
                f"If nftables defines that chain in `table {ours.family} {ours.table}` with a"
                " custom priority, rename the chain. Otherwise, run `fab doctor`."
            )
            if _lacks_reject(ours, appends):
                module = "ip6t_REJECT" if ours.family == "ip6" else "ipt_REJECT"
                remedy = f"--reset needs the REJECT target. Try `modprobe {module}` as root."
            raise type(error)(
                f"Could not add {ours.program} rules to {ours.hook}. {remedy} The error was:"
                f" {' '.join(str(error).split())}"
            ) from None


def _lacks_reject(ours: Chain, appends: list[str]) -> bool:
    """Return True if the rules need the REJECT target, and the kernel does not accept it."""
    trial = f"-N {ours.name}", f"-A {ours.name} -j REJECT", f"-F {ours.name}", f"-X {ours.name}"
    return any("-j REJECT" in line for line in appends) and not ours.try_change(*trial)


def check(cluster: str, fault: str, rules: Sequence[Rule]) -> str:
    """Return the reason why a fault's rules no longer see its packets, or "" if they do."""
    for ours, appends in lines(cluster, fault, rules).items():
        present = [rule for rule in ours.rules() if "--datestart" not in rule]
        if len(present) < len(appends) or (ahead := ours.rules_ahead()) is None:
            return "its firewall rules were removed or replaced"
        if any(_bypasses(rule, appends) for rule in ahead):
            return "a firewall rule that accepts its packets was inserted ahead of it"
    return ""


def packets(cluster: str, fault: str, rules: Sequence[Rule]) -> int:
    """Return how many packets a fault's rules have acted on, apart from our own probes."""
    total = -sum(rule.get("probes", 0) for rule in rules)
    for ours in lines(cluster, fault, rules):
        listing = run(ours.program, "-w", "-t", ours.table, "-nvxL", ours.name)
        counters = re.findall(r"(?m)^ *(\d+) +\d+ +(\w+)", listing)
        total += sum(int(number) for number, target in counters if target != "RETURN")
    return max(0, total)


def _bypasses(rule: str, ours: list[str]) -> bool:
    """Return True if someone else's rule accepts a peer's packets, whatever their port."""
    if not rule.endswith((" -j ACCEPT", " accept", "\taccept")) or re.search(r"\blo\b|port", rule):
        return False
    named, peers = _networks(rule), _networks(" ".join(ours))
    return not named or any(one.overlaps(peer) for one in named for peer in peers)


def _networks(text: str) -> list[ipaddress.IPv4Network | ipaddress.IPv6Network]:
    found = []
    for word in set(text.split()):
        with suppress(ValueError):
            found.append(ipaddress.ip_network(word))
    return found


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
