"""Read the rules and packet counters of iptables chains."""

import re
from collections.abc import Sequence
from contextlib import suppress
from itertools import pairwise
from typing import NamedTuple

from provision.agent.faults.iptables import Chain
from provision.agent.system_commands import run


class ListedRule(NamedTuple):
    """A rule as the kernel reports it. A rule without a `target` only counts packets.

    `address` is the IPv4 host whose packets it matches, if it names one.
    """

    target: str
    comment: str = ""
    packets: int = 0
    address: str = ""


Listings = dict[Chain, list[ListedRule]]


def read(chains: Sequence[Chain]) -> Listings:
    """Return the rules of each chain, and leave out any chain that cannot be read.

    Our own chains count as empty if they are missing, or were replaced with native nftables rules.
    """
    listings: Listings = {}
    for family in {chain.family for chain in chains}:
        family_chains = [chain for chain in chains if chain.family == family]
        listings |= _read_family(family_chains)
    return listings


def _read_family(chains: Sequence[Chain]) -> Listings:
    """Read chains of one family, with a single command if possible."""
    try:
        return _read_together(chains)
    except TimeoutError:  # also an OSError, but no sign of an unreadable chain
        raise
    except (OSError, ValueError):  # a single unreadable chain fails the whole command
        return _read_separately(chains)


def _read_separately(chains: Sequence[Chain]) -> Listings:
    listings = {}
    for chain in chains:
        with suppress(OSError):
            listings[chain] = _read_alone(chain)
    return listings


def _read_together(chains: Sequence[Chain]) -> Listings:
    """List chains of one family with one command, because starting it is most of the cost."""
    script = "".join(f"*{chain.table}\n-v -S {chain.name}\nCOMMIT\n" for chain in chains)
    output = run(f"{chains[0].program}-restore", "-w", "--noflush", stdin=script)
    sections: list[list[ListedRule]] = []
    for line in output.splitlines():
        if line.startswith(("-N ", "-P ")):  # a chain's rules follow its declaration or its policy
            sections.append([])
        elif line.startswith("-A "):
            sections[-1].append(_parse_rule(line))
    return dict(zip(chains, sections, strict=True))


def _read_alone(chain: Chain) -> list[ListedRule]:
    try:
        listing = run(chain.program, "-w", "-t", chain.table, "-v", "-S", chain.name)
    except OSError as error:
        is_built_in = chain.name == chain.hook
        if is_built_in:  # iptables cannot list it if it contains a native nftables rule
            return _read_jumps_with_nft(chain)
        if re.search("No chain|does not exist|is incompatible", str(error)):
            return []  # our chain was deleted, or replaced with native nftables rules
        raise
    return [_parse_rule(line) for line in listing.splitlines() if line.startswith("-A ")]


def _read_jumps_with_nft(chain: Chain) -> list[ListedRule]:
    """List a chain that contains a native nftables rule. Only the jumps get a `target`."""
    listing = run("nft", "--handle", "list", "chain", chain.family, chain.table, chain.name)
    lines = re.findall(r"(?m)^\t\t(.*) # handle \d+$", listing)
    return [ListedRule(target=_word_after(line).get("jump", "")) for line in lines]


def _parse_rule(line: str) -> ListedRule:
    word_after = _word_after(line)
    packets = word_after.get("-c", "")
    return ListedRule(
        target=word_after.get("-j", ""),
        comment=word_after.get("--comment", ""),
        packets=int(packets) if packets.isdecimal() else 0,
        address=word_after.get("-s", word_after.get("-d", "")).removesuffix("/32"),
    )


def _word_after(line: str) -> dict[str, str]:
    """Map each word of a line to the word that follows its first occurrence, without quotes."""
    word_after: dict[str, str] = {}
    for word, following in pairwise(line.split()):
        word_after.setdefault(word, following.strip('"'))
    return word_after
