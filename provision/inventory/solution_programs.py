"""Turn the inventory's [solution] table into programs, so that hosts run it like any other.

provision/host/programs/solution_files.py supplies the programs' files.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import replace

from provision.inventory.programs import Role, UserProgram
from provision.inventory.schema import Host, Inventory

#: The command of a solution's drivers and workers.
RUN_SOLUTION = "python3 -m faultline.course.solution.host"
#: The command of its Redis servers. `.redis` is a script among the program's files.
RUN_REDIS = "sh .redis"
_CONNECT = "import socket, sys; sys.exit(socket.socket(socket.AF_UNIX).connect_ex('driver.sock'))"
#: A readiness check that succeeds once the driver accepts connections.
DRIVER_IS_READY = f'run:python3 -IS -c "{_CONNECT}"'


def with_solution(inventory: Inventory) -> Inventory:
    """Add the Redis servers, drivers and workers of the inventory's solution, if it has one."""
    replicas = inventory.solution_replicas
    if not replicas:
        return inventory

    redis = _program("redis", replicas, RUN_REDIS, ready=f"tcp:{inventory.redis.port}")
    driver = _program("driver", replicas, RUN_SOLUTION, ready=DRIVER_IS_READY)
    python_programs = [
        _with_packages(program, inventory.solution.pip)
        for program in (*_workers(inventory), driver)
    ]
    return replace(inventory, programs=(redis, *python_programs, *inventory.programs))


def _with_packages(program: UserProgram, pip: tuple[str, ...] | None) -> UserProgram:
    if pip is None:
        return replace(program, uses_course_packages=True)
    return replace(program, pip=_with_redis_py(pip))


def _with_redis_py(packages: tuple[str, ...]) -> tuple[str, ...]:
    # This matches `redis` and `redis>=5`, but not other packages such as `redis-om`.
    has_redis_py = any(re.match(r"redis(?![\w-])", package) for package in packages)
    return packages if has_redis_py else (*packages, "redis")


def _workers(inventory: Inventory) -> list[UserProgram]:
    """Return worker-0, worker-1 and so on, each on the hosts that have that many workers."""
    counts = {host: inventory.workers_of(host).per_host for host in inventory.hosts}
    workers = []
    for index in range(max(counts.values())):
        hosts = [host for host, count in counts.items() if index < count]
        workers.append(_program(f"worker-{index}", hosts, RUN_SOLUTION))
    return workers


def _program(name: str, hosts: Iterable[Host], command: str, *, ready: str = "") -> UserProgram:
    roles = tuple(Role(host.name, command, init="", ready=ready) for host in hosts)
    return UserProgram(name, roles, files=(), environment=(), of_solution=True)
