"""The faults that the agent keeps for older versions. Other requests never import it.

A fault that was injected before an upgrade must still heal, which takes three things:

- Its record is converted when it is read (legacy_records.py).
- Hosts still provide the commands that its shell scripts call (legacy_commands.py).
- Its timer reads all records and requires the "heal" key, so new records have an empty one.

In the other direction, the controller may talk to an older agent. The fields that such an agent
leaves out of its replies are marked `NotRequired`.
"""

import os
from collections.abc import Sequence
from contextlib import ExitStack, suppress

from provision.agent import system_commands
from provision.agent.fault_records import Record
from provision.agent.faults import iptables, nfqueue, tc
from provision.agent.faults.fault import Fault
from provision.agent.faults.partition_faults import Hold, Partition, delay_daemon


class SharedChainPartition(Partition):
    """A partition from the time when all faults shared their chains. It can only be healed.

    It has at most one tc queue, and does not know the queue's device.
    """

    cluster: str
    rules: Sequence[iptables.Rule]
    ports: Sequence[int] = ()
    hold: Hold | None = None
    queue: tc.Queue | None = None

    def heal(self, folder: str, record: Record) -> None:
        with ExitStack() as steps:  # runs every step, from last to first, even if one fails
            if self.queue:
                steps.callback(_remove_queue, self.queue)
            steps.callback(remove_shared, self.cluster, record.id, self.rules)
            if daemon := delay_daemon(record):
                steps.callback(nfqueue.stop, daemon)


def _remove_queue(queue: tc.Queue) -> None:
    tc.remove([queue | {"device": device} for device in tc.root_handles()])


def remove_shared(cluster: str, fault_id: str, rules: Sequence[iptables.Rule]) -> None:
    """Remove a fault's rules from the shared chains, and delete any chain that has no others."""
    shared_chains = {iptables.chain_for(cluster, "", rule) for rule in rules}
    with ExitStack() as steps:
        for chain in shared_chains:
            steps.callback(_remove_from, chain, fault_id)


def _remove_from(chain: iptables.Chain, fault_id: str) -> None:
    """Remove a fault's rules from a shared chain, or the whole chain if it has no others."""
    chain.change(f"-N {chain.name}", check=False)  # listing a missing chain would fail
    listing = system_commands.run("iptables", "-w", "-t", chain.table, "-S", chain.name)
    all_rules = listing.splitlines()[1:]  # the first line declares the chain

    # Each rule has its fault's ID as a comment, which iptables may put in quotes.
    fault_rules = [rule for rule in all_rules if fault_id in rule.replace('"', "").split()]
    has_other_rules = len(fault_rules) < len(all_rules)
    if has_other_rules:
        deletions = ["-D" + rule.removeprefix("-A") for rule in fault_rules]
        chain.change(*deletions)
    else:
        chain.delete()


class ShellFault(Fault):
    """A fault defined by three shell commands.

    The `look` command runs first, `do` injects the fault, and `undo` heals it. The output of `look`
    is passed to the other two commands in $FAULT_BEFORE.
    """

    look: str = ":"
    do: str = ":"
    undo: str = ":"
    ports: Sequence[int] = ()

    def prepare(self, folder: str) -> str:
        return _shell(self.look, "").strip()

    def inject(self, folder: str, record: Record) -> None:
        _shell(self.do, record.before)

    def heal(self, folder: str, record: Record) -> None:
        _shell(self.undo, record.before)

    def clean_up_after_reboot(self, folder: str, record: Record) -> None:
        with suppress(OSError):  # the script may expect a process that no longer exists
            _shell(self.undo, "")


def _shell(command: str, before: str) -> str:
    return system_commands.run(
        "sh", "-c", command, cwd="/", env={**os.environ, "FAULT_BEFORE": before}
    )
