"""Convert the fault records of older versions. legacy.py has the faults that they refer to."""

import re
from typing import Any

from cgroups import processes


def upgrade_record(record: dict[str, Any]) -> dict[str, Any]:
    """Return the fields that must change to bring a stored fault record up to date, if any."""
    if "effect" not in record:
        return _from_shell_commands(record)
    effect = record["effect"]
    if effect["action"] == "Partition" and "shared_chains" not in effect["arguments"]:
        return {"effect": effect | {"action": "SharedChainPartition"}}
    return {}


def _from_shell_commands(record: dict[str, Any]) -> dict[str, Any]:
    """Upgrade a record that stores a shell command to heal its fault.

    Faults that can interact with other faults, such as pauses and power cuts, are converted to the
    current `Fault` classes. So are partitions, whose scripts fail on hosts with native nftables
    rules. Any other fault is still healed by the shell command in its record.
    """
    kind, before, program = record["fault"], record["before"], {"program": record["target"]}
    arguments: dict[str, Any] = {}
    if kind in ("pause", "pause-worker"):
        action, arguments, before = "Pause", program, [*map(int, before.split())]
    elif kind in ("stop", "stop-redis", "kill"):
        action, arguments, before = "Stop", program, [*map(int, before.split())]
    elif kind in ("power-cut", "fill-disk"):
        action = "PowerCut" if kind == "power-cut" else "FillDisk"
    else:
        # The first line of a partition's script lists the affected ports.
        heading, _, ports = record["heal"].partition("\n")[0].partition(":")
        numbers = [*map(int, ports.split())] if heading == "# ports" else []
        action, arguments = "ShellFault", {"undo": record["heal"], "ports": numbers}
        if partition := _partition(record["heal"]):
            action, arguments = "SharedChainPartition", partition | {"ports": numbers}
            before = _holder(record)
    return {"before": before, "effect": {"version": 1, "action": action, "arguments": arguments}}


def _partition(script: str) -> dict[str, Any]:
    """Return the chains and queue that a script removes. Old records name them nowhere else."""
    if not (jumps := re.findall(r"iptables -w -t (\w+) -D (\w+) -j FL-(\S+)-(?:in|out);", script)):
        return {}
    handle = re.search(r"tc qdisc del dev \S+ root handle (\w+):", script)
    return {
        "cluster": jumps[0][2],
        "rules": [{"table": table, "hook": hook, "text": ""} for table, hook, _ in jumps],
        "queue": handle and {"handle": handle[1], "rate": "", "delay": 0, "jitter": 0},
    }


def _holder(record: dict[str, Any]) -> list[int] | None:
    """Return the queue number, PID and start time of a partition's NFQUEUE daemon, if any."""
    if record["before"]:
        pid, number = map(int, record["before"].split())
        if record["id"].encode() in processes.read(pid, "cmdline").split(b"\0"):
            return [number, pid, processes.look(pid).start]
    return None
