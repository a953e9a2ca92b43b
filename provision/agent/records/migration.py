"""Read the fault records of earlier versions, which describe healing as a shell command."""

from typing import Any


def from_shell_commands(record: dict[str, Any]) -> dict[str, Any]:
    """Return the fields that turn such a record into a current one.

    Faults that interact with others become their current equivalent. The rest keep their command.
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
        # The script of a partition lists the ports that it cuts in its first line.
        heading, _, ports = record["heal"].partition("\n")[0].partition(":")
        numbers = [*map(int, ports.split())] if heading == "# ports" else []
        action, arguments = "ShellFault", {"undo": record["heal"], "ports": numbers}
    return {"before": before, "effect": {"version": 1, "action": action, "arguments": arguments}}
