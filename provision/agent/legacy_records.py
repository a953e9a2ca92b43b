"""Convert the fault records of older versions. legacy.py has the faults that they refer to."""

import re
from typing import Any, NamedTuple, TypedDict

from cgroups import processes
from provision.agent.protocol import EncodedMessage

#: The command with which a partition's script unhooks one of the cluster's shared chains.
UNHOOK = r"iptables -w -t (?P<table>\w+) -D (?P<hook>\w+) -j FL-(?P<cluster>\S+)-(?:in|out);"
#: The command with which it removes its tc queue.
REMOVE_QUEUE = r"tc qdisc del dev \S+ root handle (?P<handle>\w+):"


class Changes(TypedDict, total=False):
    """New values for the fields of a record. See `Record` in fault_records.py."""

    before: str | list[int] | None
    effect: EncodedMessage


class ShellRecord(NamedTuple):
    """A record from the time when a shell script, `heal`, undid each fault."""

    id: str
    fault: str
    target: str
    before: str
    heal: str


def upgrade_record(record: dict[str, Any]) -> Changes:
    """Return the fields that must change to bring a stored fault record up to date, if any."""
    if "effect" not in record:
        old_record = ShellRecord(
            fault=record["fault"],
            before=record["before"],
            target=record["target"],
            id=record["id"],
            heal=record["heal"],
        )
        return _upgrade_shell_record(old_record)

    effect = record["effect"]
    if effect["action"] == "Partition" and "shared_chains" not in effect["arguments"]:
        return {"effect": effect | {"action": "SharedChainPartition"}}
    return {}


def _upgrade_shell_record(record: ShellRecord) -> Changes:
    """Upgrade a record that stores a shell command to heal its fault.

    Faults that can interact with other faults, such as pauses and power cuts, are converted to the
    current `Fault` classes. So are partitions, whose scripts fail on hosts with native nftables
    rules. Any other fault is still healed by the shell command in its record.
    """
    if record.fault in ("pause", "pause-worker"):
        return _as_program_fault("Pause", record)
    if record.fault in ("stop", "stop-redis", "kill"):
        return _as_program_fault("Stop", record)
    if record.fault == "power-cut":
        return {"effect": EncodedMessage(version=1, action="PowerCut", arguments={})}
    if record.fault == "fill-disk":
        return {"effect": EncodedMessage(version=1, action="FillDisk", arguments={})}
    if re.search(UNHOOK, record.heal):
        return _as_partition(record)

    arguments = {"undo": record.heal, "ports": _ports(record.heal)}
    return {"effect": EncodedMessage(version=1, action="ShellFault", arguments=arguments)}


def _as_program_fault(action: str, record: ShellRecord) -> Changes:
    pid_and_start = [int(word) for word in record.before.split()]
    effect = EncodedMessage(version=1, action=action, arguments={"program": record.target})
    return {"before": pid_and_start, "effect": effect}


def _as_partition(record: ShellRecord) -> Changes:
    """Recover a partition's chains and queue from its script, the only place that names them."""
    jumps = list(re.finditer(UNHOOK, record.heal))
    rules = [{"table": jump["table"], "hook": jump["hook"], "text": ""} for jump in jumps]

    queue = None
    if removal := re.search(REMOVE_QUEUE, record.heal):
        queue = {"handle": removal["handle"], "rate": "", "delay": 0, "jitter": 0}

    cluster = jumps[0]["cluster"]
    arguments = {"cluster": cluster, "rules": rules, "queue": queue, "ports": _ports(record.heal)}
    effect = EncodedMessage(version=1, action="SharedChainPartition", arguments=arguments)
    return {"before": _delay_daemon(record), "effect": effect}


def _ports(script: str) -> list[int]:
    """Return the ports that a partition's script lists in its first line, as "# ports: 80 443"."""
    first_line, _, _ = script.partition("\n")
    heading, _, ports = first_line.partition(":")
    if heading != "# ports":
        return []
    return [int(port) for port in ports.split()]


def _delay_daemon(record: ShellRecord) -> list[int] | None:
    """Return the queue number, PID and start time of a partition's NFQUEUE daemon, if any."""
    if not record.before:
        return None
    pid, queue_number = map(int, record.before.split())

    # The record has no start time, so the command line must prove that the PID was not reused.
    command_line = processes.read(pid, "cmdline").split(b"\0")
    if record.id.encode() not in command_line:
        return None
    return [queue_number, pid, processes.look(pid).start]
