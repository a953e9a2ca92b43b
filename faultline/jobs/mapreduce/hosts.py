"""Run map-reduce commands on the hosts (see wc/cli/task_commands.py)."""

from __future__ import annotations

import json
from typing import Any

from faultline.wc_client.hosts import Answer, JobHosts
from provision.connect.factory import capabilities
from provision.inventory.model import Host, Inventory
from wc.jobs.tasks import Tasks


def is_output_local(inventory: Inventory, output: str) -> bool:
    """Return True if both the hosts and the output directory are on this machine."""
    return capabilities(inventory).is_local and "://" not in output


def ask(cluster: JobHosts, command: str, tasks: Tasks, **fields: Any) -> Answer:
    """Run a map-reduce command on the first host that responds. Raises HostError on failure."""
    return cluster.first(
        lambda host: ask_host(cluster, host, command, tasks, **fields), cluster.inventory.origins
    )


def ask_host(
    cluster: JobHosts,
    host: Host,
    command: str,
    tasks: Tasks,
    timeout: float | None = None,
    **fields: object,
) -> Answer:
    """Run a map-reduce command on a host. Raises HostError on failure.

    ``fields`` are the optional fields of `TaskRequest` in wc/cli/app_commands.py.
    """
    publishes = not is_output_local(cluster.inventory, tasks.output)
    text = json.dumps({"tasks": tasks.to_builtins(), "publishes": publishes, **fields})
    answer: Answer = cluster.ask(host, command, stdin=text, timeout=timeout)
    return answer
