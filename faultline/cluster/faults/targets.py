"""Select the processes that a fault targets, using the names shown in `fab status`.

By default, the target is the first matching process on the first host. With `--host`, one process
is selected on each of the given hosts. `--all` selects every matching process, and `--random` picks
one using a reproducible seed. Extra workers only run on demand, so they must be selected
explicitly.
"""

from __future__ import annotations

import random
import re
from dataclasses import dataclass
from itertools import groupby

from faultline.cluster.faults.fault_call import FaultCall, seed_of
from faultline.cluster.faults.fault_results import Hit
from faultline.cluster.faults.kind import ANY, HOST
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.formats import format_list
from provision.agent.faults.program_faults import running_clients
from provision.host.layout import program_names
from provision.inventory.fields import nearest
from provision.inventory.schema import Host, Inventory
from provision.inventory.units import count
from provision.named_inventory import named_hosts, require_counting

#: The process names that select the clients of `cluster.clients()`.
CLIENT = re.compile(r"client(-\d+)?")


@dataclass(frozen=True)
class Target:
    """A supervised program on a specific host.

    `name` is the name shown in `fab status`, such as "worker-0" or "redis". The special value HOST
    refers to the whole host.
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
        """The program name. The word count's workers all share the name "worker"."""
        is_worker = self.name.startswith("worker-") and self.inventory.has_word_count
        return "worker" if is_worker else self.name

    @property
    def is_own(self) -> bool:
        """True if this is one of the user's programs."""
        return any(program.name == self.name for program in self.inventory.programs)

    @property
    def is_client(self) -> bool:
        """True if this is a process of `cluster.clients()`."""
        return bool(CLIENT.fullmatch(self.name)) and not self.is_own

    @property
    def group(self) -> str:
        """The name of the cgroup used to limit this process's CPU time."""
        return f"{self.inventory.cluster.name}/{self.host.name}/{self.name}"

    @property
    def options(self) -> str:
        """The command-line options that select this target, except for --process."""
        if self.program == self.name:
            return f"--host {self.host.name}"
        return f"--host {self.host.name} --worker {self.name.removeprefix('worker-')}"

    def hit(self, pid: int) -> Hit:
        return Hit(host=self.host.name, target=self.name, pid=pid)


def select(
    request: FaultCall, program: str, *, with_extra: bool = False
) -> tuple[list[Target], int | None]:
    """Return the targets that a command selects, along with the seed if --random was used.

    Set `with_extra` to include the extra workers. Raises UsageError if the options are invalid.
    """
    # These refer to the word count's processes, even if a user's program has the same name.
    needs_word_count = program in ("redis", "worker") or request.worker is not None
    if needs_word_count and not request.inventory.has_word_count:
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
    return [next(targets) for _, targets in groupby(matching, lambda one: one.host)], None


def _matching(request: FaultCall, name: str | None, with_extra: bool) -> list[Target]:
    """Return the processes called `name` that match --host and --worker.

    The name "worker" matches all workers. It is the default with --worker. Otherwise the default
    is the user's program, provided that the inventory has exactly one.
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
        raise UsageError(f"--process is required. Choose from {', '.join(known)}.")
    program, _, number = name.partition("-")
    if request.worker is not None and name != "worker":
        raise UsageError(f"--worker cannot be combined with --process {name}. Use one of them.")
    if program == "worker" and inventory.has_word_count:
        hosts = named_hosts(inventory, "--host", request.host)
        workers = {host: inventory.workers_of(host) for host in hosts}
        if (worker := number or request.worker) is None:
            return [
                Target(inventory, host, f"worker-{n}")
                for host, own in workers.items()
                for n in range(own.max_per_host if with_extra else own.per_host)
            ]
        # Every host that was named must have the worker. Otherwise, one host is enough.
        most = (max if request.host is None else min)(own.max_per_host for own in workers.values())
        n = count(0, most - 1).option("--worker", str(worker).removeprefix("worker-"))
        return [Target(inventory, h, f"worker-{n}") for h in hosts if n < workers[h].max_per_host]
    if name not in known and CLIENT.fullmatch(name):
        return _clients(request, name)
    if name not in known:
        raise UsageError(f"--process {name} does not match any process. {nearest(name, known)}")
    hosts = [host for host in inventory.hosts if name in names[host]]
    return [
        Target(inventory, h, name) for h in named_hosts(inventory, "--host", request.host, hosts)
    ]


def _clients(request: FaultCall, name: str) -> list[Target]:
    """Return the running clients that match --host. The name "client" matches all of them."""
    inventory, targets = request.inventory, []
    hosts = named_hosts(inventory, "--host", request.host)
    for host in hosts:
        running = sorted(running_clients(inventory.folder(host)), key=lambda one: (len(one), one))
        targets += [Target(inventory, host, one) for one in running if name in ("client", one)]
    without = [host.name for host in hosts if all(target.host != host for target in targets)]
    if not targets or (without and request.host is not None):
        raise UsageError(
            f"No {name} is running on {format_list(without, 'or')}. Clients only exist inside a"
            " `with cluster.clients(...)` block, and are named client-1, client-2 and so on."
        )
    return targets
