"""Run the commands of a map-reduce job on hosts (wc/cli/task_commands.py)."""

from __future__ import annotations

import json

import msgspec

from faultline.wc_client.hosts import Answer, JobHosts
from provision.connect.factory import abilities
from provision.inventory.model import Inventory
from wc.jobs.tasks import Tasks


def has_output_here(inventory: Inventory, output: str) -> bool:
    """Return True if the hosts are on this machine, and the output is a folder of it."""
    return abilities(inventory).is_local and "://" not in output


def ask(cluster: JobHosts, command: str, tasks: Tasks, job: str = "") -> Answer:
    """Run a command on the first host that answers. Raises HostError.

    ``job``: the name of the reduce tasks' job.
    """
    publishes = not has_output_here(cluster.inventory, tasks.output)
    text = json.dumps({"tasks": msgspec.to_builtins(tasks), "publishes": publishes, "job": job})
    answer: Answer = cluster.first(
        lambda host: cluster.ask(host, command, stdin=text, timeout=None), cluster.inventory.origins
    )
    return answer
