"""The targets of a fault: supervised processes, by their names in `fab status`.

The default is the first one of the first host, or of each host that `--host` names. `--all` takes
all that match `--host` and `--worker`, and `--random` picks one by a seed that repeats the choice.
Extra workers, which run only while they are needed, have to be named.
"""

from __future__ import annotations

import random
from dataclasses import dataclass

from faultline.faults.kind import ANY, HOST
from faultline.faults.options import FaultCall, seed_of
from provision.host.layout import program_names
from provision.inventory.fields import nearest
from provision.inventory.model import Host, Inventory
from provision.inventory.units import count
from provision.named_inventory import named_hosts, require_counting
from provision.reporting.exit_codes import UsageError


@dataclass(frozen=True)
class Target:
    """One supervised program on one host. `name` is as in status: worker-0, redis, node.

    With the name HOST it is the whole host.
    """

    inventory: Inventory
    host: Host
    name: str

    @property
    def folder(self) -> str:
        return self.inventory.folder(self.host)

    @property
    def label(self) -> str:
        return f"{self.host.name} {self.name}".rstrip()

    @property
    def program(self) -> str:
        """`worker` for all workers, else the name."""
        return "worker" if self.name.startswith("worker-") else self.name

    @property
    def is_own(self) -> bool:
        """True for a program of the user's own."""
        return any(program.name == self.name for program in self.inventory.programs)

    @property
    def group(self) -> str:
        """The control group of the process, which can limit its CPU time."""
        return f"{self.inventory.cluster.name}/{self.host.name}/{self.name}"

    @property
    def options(self) -> str:
        """The options that name it on a command line, but for --process."""
        if self.program == self.name:
            return f"--host {self.host.name}"
        return f"--host {self.host.name} --worker {self.name.removeprefix('worker-')}"


def select(
    request: FaultCall, program: str, *, with_extra: bool = False
) -> tuple[list[Target], int | None]:
    """Return the targets of a request among a program's processes, and the seed of a random choice.

    `with_extra` includes the extra workers even if they are not named. Raises UsageError.
    """
    if program == "redis":  # not a program of the user's own with that name
        require_counting(request.inventory)
    if program == HOST:
        hosts = named_hosts(request.inventory, "--host", request.host)
        matching = [Target(request.inventory, host, HOST) for host in hosts]
    else:
        matching = _matching(request, request.process if program == ANY else program, with_extra)
    if request.all and request.random:
        raise UsageError("--all and --random cannot be used together.")
    if request.seed is not None and not request.random:
        raise UsageError("--seed requires --random.")
    if request.all:
        return matching, None
    if request.random:
        seed = seed_of(request.seed)
        return [random.Random(seed).choice(matching)], seed  # noqa: S311 - not secret
    if request.host is None:
        return matching[:1], None
    return [target for target in matching if target.name == matching[0].name], None


def _matching(request: FaultCall, name: str | None, with_extra: bool) -> list[Target]:
    """Return the processes of a name that match --host and --worker.

    `worker` stands for the workers. Without a name, --worker implies it; otherwise the default is
    the user's only program.
    """
    inventory = request.inventory
    names = {
        host: [name.rpartition(":")[2] for name in program_names(inventory, host)]
        for host in inventory.hosts
    }
    known = dict.fromkeys(name for of_host in names.values() for name in of_host)
    if not name and request.worker is not None:
        name = "worker"
    name = name or (inventory.programs[0].name if len(inventory.programs) == 1 else "")
    if not name:
        raise UsageError(f"--process is required. Choose from: {', '.join(known)}.")
    program, _, number = name.partition("-")
    if request.worker is not None and name != "worker":
        raise UsageError(f"--worker cannot be combined with --process {name}. Use one of them.")
    if program == "worker" and inventory.cluster.counting:
        hosts, workers = named_hosts(inventory, "--host", request.host), inventory.workers
        numbers = list(range(workers.max_per_host if with_extra else workers.per_host))
        if (worker := number or request.worker) is not None:
            allowed = count(0, workers.max_per_host - 1)
            numbers = [allowed.option("--worker", str(worker).removeprefix("worker-"))]
        return [Target(inventory, host, f"worker-{n}") for host in hosts for n in numbers]
    if name not in known:
        raise UsageError(f"--process {name} does not match any process. {nearest(name, known)}")
    hosts = [host for host in inventory.hosts if name in names[host]]
    return [
        Target(inventory, h, name) for h in named_hosts(inventory, "--host", request.host, hosts)
    ]
