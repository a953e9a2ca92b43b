"""Convert the fault records of older versions. legacy.py has the faults that they refer to."""

import re
from collections.abc import Sequence
from typing import Any, TypedDict

from cgroups import processes
from provision.agent.protocol import EncodedMessage
from provision.agent.traits import Trait, traits_of

#: The command with which a partition's script unhooks one of the cluster's shared chains.
UNHOOK = r"iptables -w -t (?P<table>\w+) -D (?P<hook>\w+) -j FL-(?P<cluster>\S+)-(?:in|out);"
#: The command with which it removes its tc queue.
REMOVE_QUEUE = r"tc qdisc del dev \S+ root handle (?P<handle>\w+):"


class Changes(TypedDict, total=False):
    """New values for the fields of a record. See `Record` in fault_records.py."""

    before: str | list[int] | None
    effect: EncodedMessage
    traits: Sequence[str]


def upgrade_record(record: dict[str, Any]) -> Changes:
    """Return the fields that must change to bring a stored fault record up to date, if any."""
    if "traits" in record:
        return {}

    if "effect" in record:
        changes = _upgrade_effect(record["effect"])
    else:
        changes = _upgrade_shell_record(record)
    changes["traits"] = traits_of(record)

    # `kill` and `kill --for` have the same name, but only the second one stops its program.
    effect = changes.get("effect") or record["effect"]
    if effect["action"] == "Stop" and Trait.KEEPS_DOWN not in changes["traits"]:
        changes["traits"] = [*changes["traits"], Trait.KEEPS_DOWN]
    return changes


def _upgrade_effect(effect: EncodedMessage) -> Changes:
    """Upgrade an encoded fault. Only the format of partitions has changed."""
    if effect["action"] != "Partition":
        return {}

    arguments = dict(effect["arguments"])
    if "shared_chains" not in arguments:
        return {"effect": _effect("SharedChainPartition", **arguments)}
    del arguments["shared_chains"]  # it only marked the format

    # These two arguments were extra keys of the first rule.
    for rule in arguments["rules"][:1]:
        arguments["probes"] = rule.get("probes", 0)
        arguments["blocks"] = rule.get("blocks", [])
    return {"effect": _effect("Partition", **arguments)}


def _upgrade_shell_record(record: dict[str, Any]) -> Changes:
    """Upgrade a record from the time when a shell script, `heal`, undid each fault.

    Faults that can interact with other faults, such as pauses and power cuts, are converted to the
    current `Fault` classes. So are partitions, whose scripts fail on hosts with native nftables
    rules. Any other fault is still healed by its script.
    """
    kind = record["fault"]
    if kind in ("pause", "pause-worker"):
        return _as_program_fault("Pause", record["target"], record["before"])
    if kind in ("stop", "stop-redis", "kill"):
        return _as_program_fault("Stop", record["target"], record["before"])
    if kind == "power-cut":
        return {"effect": _effect("PowerCut")}
    if kind == "fill-disk":
        return {"effect": _effect("FillDisk")}

    script = record["heal"]  # the faults above can be healed without it
    is_partition = re.search(UNHOOK, script)
    if is_partition:
        daemon = _delay_daemon(record["id"], record["before"])
        return {"before": daemon, "effect": _partition_effect(script)}
    return {"effect": _effect("ShellFault", undo=script, ports=_ports(script))}


def _effect(action: str, **arguments: Any) -> EncodedMessage:
    return EncodedMessage(version=1, action=action, arguments=arguments)


def _as_program_fault(action: str, program: str, before: str) -> Changes:
    pid_and_start = [int(word) for word in before.split()]
    return {"before": pid_and_start, "effect": _effect(action, program=program)}


def _partition_effect(script: str) -> EncodedMessage:
    """Recover a partition's chains and queue from its script, the only place that names them."""
    jumps = list(re.finditer(UNHOOK, script))
    cluster = jumps[0]["cluster"]
    rules = [{"table": jump["table"], "hook": jump["hook"], "text": ""} for jump in jumps]

    queue = None
    if removal := re.search(REMOVE_QUEUE, script):
        queue = {"handle": removal["handle"], "rate": "", "delay": 0, "jitter": 0}

    return _effect(
        "SharedChainPartition", cluster=cluster, rules=rules, queue=queue, ports=_ports(script)
    )


def _ports(script: str) -> list[int]:
    """Return the ports that a partition's script lists in its first line, as "# ports: 80 443"."""
    first_line, _, _ = script.partition("\n")
    heading, _, ports = first_line.partition(":")
    if heading != "# ports":
        return []
    return [int(port) for port in ports.split()]


def _delay_daemon(fault_id: str, before: str) -> list[int] | None:
    """Return the queue number, PID and start time of a partition's NFQUEUE daemon, if any.

    `before` is the old record's saved state: "PID QUEUE_NUMBER", or "" if there is no daemon.
    """
    if not before:
        return None
    pid, queue_number = map(int, before.split())

    # The PID may have been reused, and the old record has no start time to compare. Instead,
    # recognize the daemon by the fault's ID on its command line.
    command_line = processes.read(pid, "cmdline").split(b"\0")
    if fault_id.encode() not in command_line:
        return None
    return [queue_number, pid, processes.look(pid).start]
