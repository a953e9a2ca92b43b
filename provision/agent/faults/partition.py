"""Apply a network partition on this host."""

from collections.abc import Sequence
from pathlib import Path
from typing import TypedDict

from provision.agent.faults import iptables, nfqueue, tc
from provision.agent.faults.fault import Fault
from provision.agent.records.records import Record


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
    """A fault that drops or slows down network traffic.

    By default, firewall rules drop the packets. To slow traffic down instead, set either `queue`
    (for tc) or `hold` (for NFQUEUE). If the fault only affects certain ports, `ports` tells `fab
    heal` which ones to test.
    """

    cluster: str
    rules: Sequence[iptables.Rule]
    ports: Sequence[int] = ()
    queue: tc.Queue | None = None
    hold: Hold | None = None

    def prepare(self, folder: str) -> list[int] | None:
        """Start the NFQUEUE daemon if needed, and return its queue number, PID and start time."""
        if not self.hold:
            return None
        # A packet that leaves an NFQUEUE skips the rest of its table, so delays would not add up.
        ours = f"-A {iptables.chain(self.cluster, 'INPUT')} "
        holding = [r for r in iptables.listing("mangle") if r.startswith(ours) and "NFQUEUE" in r]
        for name, address in self.hold["senders"].items():
            if any(f"-s {address}/" in rule for rule in holding):
                raise OSError(
                    f"Packets from {name} are already delayed, and a link can have only one --delay"
                    " at a time. Run `fab heal` first."
                )
        return nfqueue.start(self.hold["seconds"], self.hold["delay"], self.hold["jitter"])

    def inject(self, folder: str, record: Record) -> None:
        if self.queue:
            tc.add(self.queue)
        iptables.add(self.cluster, record.id, [_with_queue(rule, record) for rule in self.rules])

    def heal(self, folder: str, record: Record) -> None:
        if record.before:
            nfqueue.stop(*record.before[1:])
        iptables.remove(self.cluster, record.id, self.rules)
        if self.queue:
            tc.remove(self.queue)


class StallClients(Fault):
    """Simulate a partition on a host that has no firewall.

    This fault creates the marker files listed in `files`. faultline's Redis clients stall while the
    files exist.
    """

    files: Sequence[str]

    def inject(self, folder: str, record: Record) -> None:
        for path in map(Path, self.files):
            path.parent.mkdir(exist_ok=True)
            path.parent.chmod(0o755)  # workers must be able to list it, regardless of umask
            path.touch()

    def heal(self, folder: str, record: Record) -> None:
        for path in map(Path, self.files):
            path.unlink(missing_ok=True)


def _with_queue(rule: iptables.Rule, record: Record) -> iptables.Rule:
    if not rule["text"].endswith("-j NFQUEUE"):
        return rule
    # With --queue-bypass, packets pass if the process that holds them has died.
    return rule | {"text": f"{rule['text']} --queue-num {record.before[0]} --queue-bypass"}
