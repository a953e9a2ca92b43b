"""Shell commands that probe which features a host supports.

They run as root and leave nothing behind. Partition features are probed in an anonymous network
namespace, which disappears when the command exits.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from dataclasses import dataclass

from provision.connect.local_connectors import NAMESPACES, nsenter
from provision.host.probes import server_commands
from provision.inventory.schema import Inventory

MODULE = "Load the kernel module. In a container, see docs/how-to/hosts.md for the required flags."
LOOP = "Run as root on a machine with loop devices, or remove [cluster] disk from the inventory."
OTHERS = "Other faults are not affected."
HTB = (
    "unshare -n sh -c 'tc qdisc add dev lo root handle 1: htb"
    " && tc class add dev lo parent 1: classid 1:1 htb rate 1mbit burst 16kb'"
)
TBF = "unshare -n tc qdisc add dev lo root tbf rate 1mbit burst 16kb limit 16kb"
#: The two ways to delay packets.
NETEM = f"{HTB} && unshare -n tc qdisc add dev lo root netem delay 1ms"
NFQUEUE = "unshare -n iptables -w -t mangle -A INPUT -j NFQUEUE --queue-bypass"
DELAY_REMEDY = "Try `modprobe sch_netem` or `modprobe xt_NFQUEUE` as root on the machine."


@dataclass(frozen=True)
class CapabilityCheck:
    """A shell command that fails if the host does not support a feature.

    A failure is reported as a problem if `needed` is true, and as a warning otherwise.
    """

    subject: str
    command: str
    needed: bool = True
    fix: str = MODULE


PARTITIONS = (
    CapabilityCheck(
        "iptables in a namespace", "unshare -n iptables -w -A INPUT -s 198.18.0.1 -j DROP"
    ),
    CapabilityCheck(
        "packets by chance",
        "unshare -n iptables -w -A INPUT -m statistic --mode random --probability 0.5 -j DROP",
        needed=False,
        fix=f"`fab partition --loss` is unavailable. {OTHERS}",
    ),
    CapabilityCheck(
        "packets of a user",
        "unshare -n iptables -w -A OUTPUT -m owner --uid-owner 0 -j CONNMARK --set-mark 1",
        needed=False,
        fix=f"`fab partition --links` is unavailable. {OTHERS}",
    ),
    CapabilityCheck(
        "leak detection",
        "unshare -n iptables -w -t security -A INPUT",
        needed=False,
        fix="Partitions work, but cannot count the packets that another firewall rule lets through."
        " Try `modprobe iptable_security` as root.",
    ),
    CapabilityCheck(
        "htb", HTB, needed=False, fix=f"`fab partition --rate` is unavailable. {OTHERS}"
    ),
    CapabilityCheck(
        "tbf", TBF, needed=False, fix=f"`fab partition --rate` is unavailable. {OTHERS}"
    ),
    CapabilityCheck(
        "netem or NFQUEUE",
        f"{NETEM} || {NFQUEUE}",
        needed=False,
        fix=f"`fab partition --delay` and --jitter are unavailable. {OTHERS} {DELAY_REMEDY}",
    ),
)
CGROUPS = CapabilityCheck(
    "cgroups",
    "[ -w /sys/fs/cgroup/cpu ] ||"
    " { [ -w /sys/fs/cgroup ] && grep -qw cpu /sys/fs/cgroup/cgroup.controllers; }"
    " || { echo no writable cpu controller >&2; exit 1; }",
    needed=False,
    fix="No action is needed. `fab slow-worker` will use signals instead.",
)
_MOUNT_AN_IMAGE = (
    "command -v mkfs.ext4 || exit 0; mount -t tmpfs tmpfs /tmp; cd /tmp; mkdir disk;"
    " truncate -s 8M image; mkfs.ext4 -q image; mount -o loop image disk"
)
DISK_IMAGES = CapabilityCheck(
    "[cluster] disk", f"unshare --mount sh -ec '{_MOUNT_AN_IMAGE}'", fix=LOOP
)


def inventory_checks(inventory: Inventory) -> Iterator[CapabilityCheck]:
    """Yield the checks for Raft and disk images, if the inventory uses them."""
    if server_commands.copied_raft_files(inventory):
        # `provision` tries these files on each host, so just check that the controller has them.
        problem = server_commands.copy_problem(inventory)
        command = f"echo {shlex.quote(problem)} >&2; exit 1" if problem else ":"
        yield CapabilityCheck("raft", command, fix="See docs/explanation/replication.md.")
    elif server_commands.is_raft(inventory):
        fix = "Use Redis 7.2 and a RedisRaft module built for it (docs/explanation/replication.md)."
        yield CapabilityCheck("raft", server_commands.trial(inventory), fix=fix)

    if inventory.cluster.disk:
        yield DISK_IMAGES


def namespace_checks(tag: str) -> tuple[list[CapabilityCheck], str]:
    """Return the checks for network namespace support, and a cleanup command.

    The checks create two namespaces with `tag` in their names.
    """
    first = f"fl-doctor-{tag}a"
    second = f"fl-doctor-{tag}b"
    in_first = shlex.join(nsenter(NAMESPACES / first))

    checks = [
        # See `_add_namespaces` in provision/host/namespaces.py for why this needs `unshare`.
        CapabilityCheck(
            "network namespaces",
            f"unshare --net sh -c 'ip netns add {first} && ip netns add {second}'",
        ),
        CapabilityCheck("veth", f"{in_first} ip link add v type veth peer name w netns {second}"),
        CapabilityCheck("bridge", f"{in_first} ip link add br0 type bridge"),
    ]
    cleanup = f"ip netns del {first}; ip netns del {second}"
    return checks, cleanup
