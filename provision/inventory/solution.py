"""Turn the inventory's [solution] table into programs, so that hosts run it like any other.

provision/host/solution_files.py supplies the programs' files.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import replace

from provision.inventory.programs import Role, UserProgram
from provision.inventory.schema import Host, Inventory

RUN = "python3 -m faultline.solution.host"
CONNECT = "import socket, sys; sys.exit(socket.socket(socket.AF_UNIX).connect_ex('driver.sock'))"


def with_solution(inventory: Inventory) -> Inventory:
    """Add the Redis servers, drivers and workers of the inventory's solution, if it has one."""
    if not (replicas := inventory.solution_replicas):
        return inventory

    pip = inventory.solution.pip
    pip += () if any(re.match(r"redis(?![\w-])", one) for one in pip) else ("redis",)

    def program(name: str, hosts: Iterable[Host], command: str, ready: str = "") -> UserProgram:
        roles = tuple(Role(host.name, command, "", ready) for host in hosts)
        return UserProgram(name, roles, (), (), pip if command == RUN else (), of_solution=True)

    workers = {host: inventory.workers_of(host).per_host for host in inventory.hosts}
    programs = (
        program("redis", replicas, "sh .redis", f"tcp:{inventory.redis.port}"),
        *(
            program(f"worker-{n}", (host for host in workers if n < workers[host]), RUN)
            for n in range(max(workers.values()))
        ),
        program("driver", replicas, RUN, f'run:python3 -IS -c "{CONNECT}"'),
    )
    return replace(inventory, programs=(*programs, *inventory.programs))
