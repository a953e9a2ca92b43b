"""Read fault records from older versions, which stored a shell command to heal the fault."""

from typing import Any


def from_shell_commands(record: dict[str, Any]) -> dict[str, Any]:
    """Return the fields needed to upgrade an old fault record to the current format.

    Faults that can interact with other faults, such as pauses and power cuts, are converted to the
    current `Fault` classes. Any other fault is still healed by the shell command in its record.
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
    return {"before": before, "effect": {"version": 1, "action": action, "arguments": arguments}}
