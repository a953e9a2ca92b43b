"""Select the processes that a fault targets, using the names shown in `fab status`.

By default, the target is the first matching process on the first host. With `--host`, one process
is selected on each of the given hosts. `--all` selects every matching process, and `--random` picks
one using a reproducible seed. Extra workers only run on demand, so they must be selected
explicitly.
"""

from __future__ import annotations

import random
import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import NamedTuple

from faultline.cluster.faults.fault_call import FaultCall, parse_seed
from faultline.cluster.faults.fault_results import Hit
from faultline.cluster.faults.kind import ANY, HOST
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.formats import format_list
from provision.agent.faults.program_faults import running_clients
from provision.clusters.named_inventory import named_hosts, require_counting
from provision.host.layout import program_names
from provision.inventory.fields import nearest
from provision.inventory.schema import Host, Inventory
from provision.inventory.units import count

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
        """The data directory of the target's host."""
        return self.inventory.folder(self.host)

    @property
    def label(self) -> str:
        """The target's name in messages, such as "h1 redis", or "h1" for a whole host."""
        return f"{self.host.name} {self.name}".rstrip()

    @property
    def program(self) -> str:
        """The program name. The word count's workers all share the name "worker"."""
        is_worker = self.name.startswith("worker-") and self.inventory.has_word_count
        return "worker" if is_worker else self.name

    @property
    def is_user_program(self) -> bool:
        """True if this is one of the user's programs."""
        return any(program.name == self.name for program in self.inventory.programs)

    @property
    def is_client(self) -> bool:
        """True if this is a process of `cluster.clients()`."""
        return bool(CLIENT.fullmatch(self.name)) and not self.is_user_program

    @property
    def cgroup(self) -> str:
        """The name of the cgroup used to limit this process's CPU time."""
        return f"{self.inventory.cluster.name}/{self.host.name}/{self.name}"

    @property
    def selecting_options(self) -> str:
        """The command-line options that select this target, except for --process."""
        if self.program == self.name:
            return f"--host {self.host.name}"

        worker_number = self.name.removeprefix("worker-")
        return f"--host {self.host.name} --worker {worker_number}"

    def hit(self, pid: int) -> Hit:
        """Describe this target's killed process for the command's result."""
        return Hit(host=self.host.name, target=self.name, pid=pid)


class Selection(NamedTuple):
    """The targets that a command selects, and the seed that picked them if --random was used."""

    targets: list[Target]
    seed: int | None = None


def hosts_of(targets: Iterable[Target]) -> list[Host]:
    """Return the targets' hosts in order, without duplicates."""
    return list(dict.fromkeys(target.host for target in targets))


def select(call: FaultCall, program: str, *, with_extra: bool = False) -> Selection:
    """Return the targets that a command's options select. `program` is the fault's `Kind.program`.

    Set `with_extra` to include the extra workers. Raises UsageError if the options are invalid.
    """
    candidates = _candidates(call, program, with_extra=with_extra)
    if call.all and call.random:
        raise UsageError("--all and --random cannot be used together.")
    if call.seed is not None and not call.random:
        raise UsageError("--seed requires --random.")

    if call.all:
        return Selection(candidates)
    if call.random:
        seed = parse_seed(call.seed)
        target = random.Random(seed).choice(candidates)  # noqa: S311 - not secret
        return Selection([target], seed)
    if call.host is None:
        return Selection(candidates[:1])
    return Selection(_first_on_each_host(candidates))


def _first_on_each_host(targets: list[Target]) -> list[Target]:
    first_targets: dict[Host, Target] = {}
    for target in targets:
        first_targets.setdefault(target.host, target)
    return list(first_targets.values())


def _candidates(call: FaultCall, program: str, *, with_extra: bool) -> list[Target]:
    """Return every target that matches the fault's `program`, --process, --host and --worker."""
    inventory = call.inventory
    # A fault for Redis or workers, and the --worker option, always mean the word count's processes,
    # even if a user's program has the same name.
    needs_word_count = program in ("redis", "worker") or call.worker is not None
    if needs_word_count and not inventory.has_word_count:
        require_counting(inventory)  # raises a UsageError that says why there is no word count

    if program == HOST:
        hosts = named_hosts(inventory, "--host", call.host)
        return [Target(inventory, host, HOST) for host in hosts]

    process_name = _requested_process(call) if program == ANY else program
    return _matching_processes(call, process_name, with_extra=with_extra)


def _requested_process(call: FaultCall) -> str:
    """Return the value of --process, or its default. Raises UsageError if there is no default."""
    if call.process:
        return call.process
    if call.worker is not None:
        return "worker"

    user_programs = call.inventory.programs
    if len(user_programs) == 1:
        return user_programs[0].name

    choices = ", ".join(_hosts_by_process(call.inventory))
    raise UsageError(f"--process is required. Choose from {choices}.")


def _matching_processes(call: FaultCall, name: str, *, with_extra: bool) -> list[Target]:
    """Return the processes called `name` that match --host and --worker.

    The name "worker" matches all workers, and the name "client" matches all clients.
    """
    inventory = call.inventory
    if call.worker is not None and name != "worker":
        raise UsageError(f"--worker cannot be combined with --process {name}. Use one of them.")

    is_worker_name = name == "worker" or name.startswith("worker-")
    if is_worker_name and inventory.has_word_count:
        return _matching_workers(call, name, with_extra=with_extra)

    hosts_by_process = _hosts_by_process(inventory)
    if name in hosts_by_process:
        hosts = named_hosts(inventory, "--host", call.host, allowed=hosts_by_process[name])
        return [Target(inventory, host, name) for host in hosts]
    if CLIENT.fullmatch(name):
        return _running_clients(call, name)

    suggestion = nearest(name, hosts_by_process)
    raise UsageError(f"--process {name} does not match any process. {suggestion}")


def _hosts_by_process(inventory: Inventory) -> dict[str, list[Host]]:
    """Map the name of each process that should always be running to the hosts that run it."""
    hosts_by_process: dict[str, list[Host]] = {}
    for host in inventory.hosts:
        for supervisor_name in program_names(inventory, host):
            _group, _, name = supervisor_name.rpartition(":")  # as in "workers:worker-0"
            hosts_by_process.setdefault(name, []).append(host)
    return hosts_by_process


def _matching_workers(call: FaultCall, name: str, *, with_extra: bool) -> list[Target]:
    """Return the workers that --worker or a name like "worker-1" selects, or all by default."""
    _, _, number_in_name = name.partition("-")
    if number_in_name:
        return _workers_with_number(call, number_in_name)
    if call.worker is not None:
        return _workers_with_number(call, str(call.worker))
    return _all_workers(call, with_extra=with_extra)


def _all_workers(call: FaultCall, *, with_extra: bool) -> list[Target]:
    """Return all the workers on the hosts that match --host."""
    inventory = call.inventory
    targets = []
    for host in named_hosts(inventory, "--host", call.host):
        settings = inventory.workers_of(host)
        worker_count = settings.max_per_host if with_extra else settings.per_host
        targets += [Target(inventory, host, f"worker-{number}") for number in range(worker_count)]
    return targets


def _workers_with_number(call: FaultCall, worker: str) -> list[Target]:
    """Return one worker, given as "1" or "worker-1", from each matching host that has it."""
    inventory = call.inventory
    hosts = named_hosts(inventory, "--host", call.host)
    worker_counts = {host: inventory.workers_of(host).max_per_host for host in hosts}

    if call.host is None:  # it is enough if one host has the worker
        highest_number = max(worker_counts.values()) - 1
    else:  # every host that the user named must have it
        highest_number = min(worker_counts.values()) - 1
    number = count(0, highest_number).option("--worker", worker.removeprefix("worker-"))

    hosts_with_worker = [host for host in hosts if number < worker_counts[host]]
    return [Target(inventory, host, f"worker-{number}") for host in hosts_with_worker]


def _running_clients(call: FaultCall, name: str) -> list[Target]:
    """Return the running clients called `name` that match --host.

    Raises UsageError if there are none, or if a host that the user named has none.
    """
    targets = []
    hosts_without_client = []
    for host in named_hosts(call.inventory, "--host", call.host):
        clients = _clients_on_host(call.inventory, host, name)
        if clients:
            targets += clients
        else:
            hosts_without_client.append(host.name)

    every_host_needs_client = call.host is not None
    if not targets or (every_host_needs_client and hosts_without_client):
        raise UsageError(
            f"No {name} is running on {format_list(hosts_without_client, 'or')}. Clients only exist"
            " inside a `with cluster.clients(...)` block, and are named client-1, client-2 and so"
            " on."
        )
    return targets


def _clients_on_host(inventory: Inventory, host: Host, name: str) -> list[Target]:
    """Return a host's running clients called `name`. The name "client" matches all of them."""
    running = running_clients(inventory.folder(host))
    # Shorter names come first, so that client-2 comes before client-10.
    in_order = sorted(running, key=lambda client: (len(client), client))
    return [Target(inventory, host, client) for client in in_order if name in ("client", client)]
