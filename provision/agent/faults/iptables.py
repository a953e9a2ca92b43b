"""Firewall rules (iptables) and queues (tc) of one fault on one host, as shell scripts.

The rules are in chains of our own, named after the cluster. INPUT and OUTPUT jump to these first,
so that no other rule accepts a packet before. Each rule carries its fault's ID, by which it is
removed; a chain is removed with its last rule. Other rules are never touched.
"""

from __future__ import annotations

import shlex
from dataclasses import dataclass

from provision.agent.faults.nfqueue import LIMIT


@dataclass(frozen=True)
class Rule:
    """One iptables rule. `hook` is INPUT or OUTPUT; `text` is what follows the chain's name.

    The shell expands variables in it.
    """

    table: str
    hook: str
    text: str


@dataclass(frozen=True)
class Queue:
    """Packets classified as `HANDLE:1` leave at most at `rate`, each `delay` later.

    `address` is the host's own: the queue goes on the device that has it. An empty rate means
    none. `delay` and `jitter` are in seconds.
    """

    handle: str
    address: str
    rate: str
    delay: float
    jitter: float


UNLIMITED = "100gbit"
#: A removed netem drops the packets that it holds, so healing waits for them: at most so long.
DRAIN_SECONDS = 1.0


def chain(cluster: str, hook: str) -> str:
    """Return the name of our chain, at most 28 characters: a cluster's name has at most 12."""
    return f"FL-{cluster}-{hook.removesuffix('PUT').lower()}"


def put(cluster: str, fault: str, rules: list[Rule], queue: Queue | None) -> str:
    """Return the script that adds the rules of each table in one step, with our chains and the
    jumps to them if they are missing."""
    lines = [
        "set -e",
        "command -v iptables-restore >/dev/null ||"
        " { echo 'iptables is missing: run fab provision' >&2; exit 1; }",
        # Without a table `remove` fails too, so nothing may be added.
        *(f"{table}=$(iptables -w -t {table} -S)" for table in _tables(rules)),
        *(_add_queue(queue) if queue else ()),
    ]
    for table in _tables(rules):
        lines.append(f"{{ echo '*{table}'")
        for hook in (hook for other, hook in _hooks(rules) if other == table):
            name = chain(cluster, hook)
            missing = {f"-N {name}": f"-N {name}", f"-A {hook} -j {name}": f"-I {hook} 1 -j {name}"}
            lines += [
                f'case "${table}\n" in *"{there}\n"*) ;; *) echo "{add}" ;; esac'
                for there, add in missing.items()
            ]
        added = [f"-A {_full(cluster, fault, rule)}" for rule in rules if rule.table == table]
        lines += ["cat <<END", *added, "COMMIT", "END", "} | iptables-restore -w --noflush"]
    return "\n".join(lines)


def remove(cluster: str, fault: str, rules: list[Rule], queue: Queue | None) -> str:
    """Return the script that removes the fault's rules. It fails if one stays."""
    lines = [f"iptables -w -t {table} -S >/dev/null || exit 1" for table in _tables(rules)]
    for table, hook in _hooks(rules):
        name, run = chain(cluster, hook), f"iptables -w -t {table}"
        lines += [
            # In one step, as a call for each rule takes long. The rules are read before: iptables
            # and iptables-restore may wait for each other.
            f"rules=$({run} -S {name} 2>/dev/null | grep -w -e {fault} | sed 's/^-A/-D/')",
            f"printf '%s\\n' '*{table}' \"$rules\" COMMIT |"
            " iptables-restore -w --noflush 2>/dev/null",
            f"left=$({run} -S {name} 2>/dev/null)",
            f'if echo "$left" | grep -qw -e {fault}; then'
            f" echo 'rules of {fault} stay in {name}' >&2; exit 1; fi",
            "echo \"$left\" | grep -q '^-A' ||"
            f" {{ {run} -D {hook} -j {name}; {run} -X {name}; }} 2>/dev/null",
        ]
    if queue:
        lines += _remove_queue(queue)
    return "\n".join([*lines, "exit 0"])


def refuse_second_delay(cluster: str, sender: str, address: str) -> str:
    """Return a command that fails if packets from an address go to an NFQUEUE already.

    A packet that leaves one skips the other rules of its table, so delays would not add up.
    """
    return (
        f"if iptables -w -t mangle -S {chain(cluster, 'INPUT')} 2>/dev/null |"
        f" grep -q -e '-s {address}/.* -j NFQUEUE'; then echo 'packets from {sender} are delayed"
        " already: only one --delay at a time per link: fab heal' >&2; exit 1; fi"
    )


def end_delay(fault: str) -> str:
    """Return a command that ends the process of host/delay.py, and waits until it is gone."""
    return (
        f'pid=${{FAULT_BEFORE% *}}; while grep -qszx -e {fault} "/proc/$pid/cmdline"; do'
        " kill $pid; kill -CONT $pid; sleep 0.01; done 2>/dev/null"
    )


def _hooks(rules: list[Rule]) -> list[tuple[str, str]]:
    return list(dict.fromkeys((rule.table, rule.hook) for rule in rules))


def _tables(rules: list[Rule]) -> list[str]:
    return list(dict.fromkeys(rule.table for rule in rules))


def _full(cluster: str, fault: str, rule: Rule) -> str:
    return f"{chain(cluster, rule.hook)} -m comment --comment {shlex.quote(fault)} {rule.text}"


def _device(queue: Queue) -> str:
    return (
        f"device=$(ip -o -4 address show to {queue.address} | awk 'NR == 1 {{ print $2 }}')"
        f' && [ -n "$device" ]'
    )


def _add_queue(queue: Queue) -> list[str]:
    handle, rate = queue.handle, queue.rate or UNLIMITED
    lines = [
        "command -v tc >/dev/null ||"
        " { echo 'tc is missing: `fab doctor` says how to install it' >&2; exit 1; }",
        f"{_device(queue)} || {{ echo 'no device has address {queue.address}' >&2; exit 1; }}",
        # Leave the queue of another program or fault alone.
        "if tc qdisc show dev $device root | grep -qv ' 0: '; then"
        ' echo "$device has a queue already: only one --rate or --delay at a time per host:'
        ' fab heal" >&2; exit 1; fi',
        f"tc qdisc add dev $device root handle {handle}: htb"
        " || { echo 'this kernel has no htb (module sch_htb), which --rate needs:"
        " --loss works without' >&2; exit 1; }",
        f"tc class add dev $device parent {handle}: classid {handle}:1 htb rate {rate} burst 16kb",
    ]
    if queue.delay:
        times = f"{queue.delay * 1e6:.0f}us {queue.jitter * 1e6:.0f}us"
        lines.append(
            f"tc qdisc add dev $device parent {handle}:1 netem delay {times} limit {LIMIT}"
        )
    return lines


def _remove_queue(queue: Queue) -> list[str]:
    """Remove the queue by its exact handle. The device may be gone, and the queue with it."""
    waits = min(queue.delay + queue.jitter, DRAIN_SECONDS) if queue.delay else 0
    return [
        *[f"sleep {waits:g}"] * bool(waits),
        f"{_device(queue)} || exit 0",
        f"if tc qdisc show dev $device | grep -q ' htb {queue.handle}: root'; then"
        f" tc qdisc del dev $device root handle {queue.handle}: || exit 1; fi",
    ]
