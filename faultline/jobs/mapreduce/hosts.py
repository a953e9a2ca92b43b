"""Run map-reduce commands on the hosts (see wc/cli/task_commands.py)."""

from __future__ import annotations

import json

import msgspec

from faultline.wc_client.hosts import Answer, JobHosts
from provision.connect.factory import capabilities
from provision.inventory.model import Inventory
from wc.jobs.tasks import Tasks


def is_output_local(inventory: Inventory, output: str) -> bool:
    """Return True if both the hosts and the output directory are on this machine."""
    return capabilities(inventory).is_local and "://" not in output


def ask(cluster: JobHosts, command: str, tasks: Tasks, job: str = "") -> Answer:
    """Run a map-reduce command on the first host that responds.

    ``job`` is the name of the job that runs the reduce tasks. Raises HostError on failure.
    """
    publishes = not is_output_local(cluster.inventory, tasks.output)
    text = json.dumps({"tasks": msgspec.to_builtins(tasks), "publishes": publishes, "job": job})
    answer: Answer = cluster.first(
        lambda host: cluster.ask(host, command, stdin=text, timeout=None), cluster.inventory.origins
    )
    return answer
