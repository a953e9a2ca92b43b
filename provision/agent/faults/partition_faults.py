"""Apply a network partition on this host."""

import time
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import ClassVar, TypedDict

from faultline_common.protocol.messages import decode
from provision.agent.fault_records import Record, Records
from provision.agent.faults import iptables, leak_detection, nfqueue, tc
from provision.agent.faults.engine import EndFaults, Ending
from provision.agent.faults.fault import Condition, Fault
from provision.agent.protocol import Request
from provision.agent.system_commands import run

#: The rules and the NFQUEUE daemon expire this long after the deadline, even if nothing heals them.
GRACE_SECONDS = 60.0


class Hold(TypedDict):
    """Settings for delaying incoming packets with NFQUEUE.

    `seconds` is how long the fault lasts. `senders` maps the sending hosts' names to their
    addresses.
    """

    senders: dict[str, str]
    seconds: float
    delay: float
    jitter: float


class Partition(Fault):
    """A fault that drops, rejects or slows down network traffic.

    By default, firewall rules drop the packets. To slow traffic down instead, set either `queues`
    (for tc) or `hold` (for NFQUEUE). If the fault only affects certain ports, `ports` tells `fab
    heal` which ones to test. If the rules reset TCP connections, `resets` lists the addresses of
    the peers.

    `blocks` lists the addresses of the hosts with which the fault drops every packet in a
    direction. `probes` is the number of packets with which we measure the fault.
    """

    cluster: str
    rules: Sequence[iptables.Rule]
    ports: Sequence[int] = ()
    queues: Sequence[tc.Queue] = ()
    hold: Hold | None = None
    resets: Sequence[str] = ()
    blocks: Sequence[str] = ()
    probes: int = 0

    def prepare(self, folder: str) -> list[int] | None:
        """Start the NFQUEUE daemon if needed, and return its queue number, PID and start time."""
        if self.queues:
            tc.require_free(self.queues, _queue_handles(folder))
        if not self.hold:
            return None

        _require_undelayed(folder, self.hold["senders"])
        seconds = self.hold["seconds"] + GRACE_SECONDS
        daemon = nfqueue.start(seconds, self.hold["delay"], self.hold["jitter"])
        return list(daemon)

    def inject(self, folder: str, record: Record) -> None:
        for queue in self.queues:
            tc.add(queue)

        rules = [_with_queue_number(rule, record) for rule in self.rules]
        iptables.add(self.cluster, record.id, rules, record.deadline + GRACE_SECONDS)

        if self.resets:
            from provision.agent.faults import idle_connections  # noqa: PLC0415 - slow to import

            idle_connections.wake(self.resets, self.ports)

    def heal(self, folder: str, record: Record) -> None:
        with ExitStack() as steps:  # runs every step, from last to first, even if one fails
            if self.queues:
                steps.callback(tc.remove, self.queues)
            steps.callback(iptables.remove, self.cluster, record.id, self.rules)
            if daemon := delay_daemon(record):
                steps.callback(nfqueue.stop, daemon)

    def clean_up_after_reboot(self, folder: str, record: Record) -> None:
        # Normally nothing is left, but a firewall service may have saved and restored our rules.
        self.heal(folder, record._replace(before=None))

    def inspect(self, folder: str, record: Record) -> Condition:
        # The firewall rules expire by the wall clock, which can jump. The record expires by the
        # time since boot. If only the rules have expired, the wall clock must have jumped.
        rules_have_expired = time.time() > record.deadline + GRACE_SECONDS
        if rules_have_expired and record.has_expired:
            return Condition()
        if rules_have_expired:
            return Condition("the host's clock jumped past its deadline")

        daemon = delay_daemon(record)
        if daemon and not daemon.process().is_alive:
            return Condition("the process that delayed its packets was killed")
        if self.queues and not tc.exist(self.queues):
            return Condition("its tc queue was removed")

        firewall = leak_detection.Reading(self.cluster, record.id, self.rules)
        return Condition(firewall.check(), firewall.affected_packets(self.probes))

    def packets(self, record: Record) -> int | None:
        firewall = leak_detection.Reading(self.cluster, record.id, self.rules)
        return firewall.affected_packets(self.probes)


class CountDrops(Request[dict[str, int]]):
    """Return how many packets a partition has dropped for each address, unless it has leaked."""

    id: str

    def run(self, folder: str) -> dict[str, int]:
        record = Records(folder).get(self.id)
        if record is None:  # it has expired
            return {}
        partition: Partition = decode(record.effect)
        ipv4_rules = [rule for rule in partition.rules if not rule.get("ipv6")]
        return leak_detection.Reading(partition.cluster, record.id, ipv4_rules).dropped_packets()


class DiscountProbes(Request[None]):
    """Tell a partition about `packets` more probes, so that they do not count as real traffic."""

    id: str
    packets: int

    def run(self, folder: str) -> None:
        records = Records(folder)
        with records.lock():
            if record := records.get(self.id):
                record.effect["arguments"]["probes"] += self.packets
                records.write(record)


class CanDelay(Request[bool]):
    """Try out a way to delay packets, in a network namespace that no traffic uses."""

    by_nfqueue: bool

    def run(self, folder: str) -> bool:
        try:
            if self.by_nfqueue:
                rule = "-t mangle -A INPUT -j NFQUEUE --queue-bypass"
                run("unshare", "-n", "iptables", "-w", *rule.split())
            else:
                run("unshare", "-n", "tc", "-batch", "-", stdin=tc.NETEM_TRIAL)
        except TimeoutError:  # also an OSError, but no sign of a missing module
            raise
        except OSError:
            return False
        return True


class EndFaultsAndRestoredRules(Request[Ending]):
    """Heal faults, and remove the rules of ended partitions that a saved ruleset brought back."""

    cluster: str
    faults: EndFaults

    def timeout(self) -> float:
        return self.faults.timeout()

    def run(self, folder: str) -> Ending:
        ending = self.faults.run(folder)

        restored = self._restored_chains(folder)
        for chain in restored:
            chain.delete()
        ending.restored_chains = sorted({chain.name for chain in restored})
        return ending

    def _restored_chains(self, folder: str) -> list[iptables.Chain]:
        """Return the cluster's iptables chains that belong to no recorded fault."""
        # A new partition writes its record before it creates its chains. We read them in the
        # opposite order, so that we never see a new partition's chains without its record.
        chains = iptables.chains(self.cluster)
        records = Records(folder).all()

        suffixes_in_use = tuple(iptables.chain_suffix(record.id) for record in records)
        return [chain for chain in chains if not chain.name.endswith(suffixes_in_use)]


class StallClients(Fault):
    """Simulate a partition on a host that has no firewall.

    This fault creates the marker files listed in `files`. faultline's Redis clients stall while the
    files exist.
    """

    survives_reboot: ClassVar[bool] = True

    files: Sequence[str]

    def inject(self, folder: str, record: Record) -> None:
        for path in map(Path, self.files):
            path.parent.mkdir(exist_ok=True)
            path.parent.chmod(0o755)  # workers must be able to list it, regardless of umask
            path.touch()

    def heal(self, folder: str, record: Record) -> None:
        for path in map(Path, self.files):
            path.unlink(missing_ok=True)

    def check(self, folder: str, record: Record) -> str:
        if all(Path(file).exists() for file in self.files):
            return ""
        return "its files were deleted"


def delay_daemon(record: Record) -> nfqueue.Daemon | None:
    """Return the NFQUEUE daemon that `Partition.prepare` started for a fault, if any."""
    return nfqueue.Daemon(*record.before) if record.before else None


def _require_undelayed(folder: str, senders: Iterable[str]) -> None:
    """Raise OSError if an active fault already delays the packets from one of these hosts.

    A packet that leaves an NFQUEUE skips the rest of its table, so two delays would not add up.
    """
    delayed_senders: set[str] = set()
    for record in Records(folder).all():
        hold = record.effect["arguments"].get("hold")
        if hold and not record.has_expired:
            delayed_senders.update(hold["senders"])

    for name in senders:
        if name in delayed_senders:
            raise OSError(
                f"Packets from {name} are already delayed, and a link can have only one --delay"
                " at a time. Run `fab heal` first."
            )


def _queue_handles(folder: str) -> set[str]:
    """Return the handles of the tc queues that `fab heal` would remove from this host."""
    handles = set()
    for record in Records(folder).all():
        arguments = record.effect["arguments"]
        handles |= {queue["handle"] for queue in arguments.get("queues", ())}
    return handles


def _with_queue_number(rule: iptables.Rule, record: Record) -> iptables.Rule:
    """Point an NFQUEUE rule at the queue of the fault's daemon. Other rules stay as they are."""
    if not rule["text"].endswith("-j NFQUEUE"):
        return rule
    daemon = nfqueue.Daemon(*record.before)
    # With --queue-bypass, packets pass if the daemon has died.
    return rule | {"text": f"{rule['text']} --queue-num {daemon.queue_number} --queue-bypass"}
