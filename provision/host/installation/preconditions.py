"""What a machine must offer before a host can be provisioned on it."""

from __future__ import annotations

from collections.abc import Iterator

from provision import system_programs
from provision.connect.factory import capabilities
from provision.host import operations
from provision.host.facts import REDIS_AT_LEAST, Facts, dotted
from provision.host.operations import Action, PreconditionError
from provision.inventory.schema import Host, Inventory


def placement_problems(facts: Facts, inventory: Inventory, host: Host) -> Iterator[str]:
    """Yield the reasons why a host cannot run with its data directory and its address."""
    if facts.is_noexec:
        is_local = capabilities(inventory).is_local
        setting = "XDG_DATA_HOME (without root)" if is_local else "`data`"
        yield (
            f"{host.data} is on a file system that is mounted noexec, so the host cannot execute"
            f" its programs. Remount it with exec, or set {setting} to another directory."
        )

    if facts.lacks_address and host in inventory.redis_hosts:
        yield (
            f"None of this host's interfaces has the address {host.address}, so Redis cannot listen"
            " on it. If the host is behind NAT, set `address` to its private address, and"
            " `ssh_address` to its public one."
        )


def check_placement(facts: Facts, inventory: Inventory, host: Host) -> None:
    """Raise PreconditionError if there are any `placement_problems`."""
    if problems := list(placement_problems(facts, inventory, host)):
        raise PreconditionError(" ".join(problems))


def install_packages(facts: Facts) -> Iterator[Action]:
    """Install any missing system programs.

    Raises PreconditionError before changing anything if the installed Redis server is unusable.
    """
    if facts.server_problems:
        raise PreconditionError(" ".join(facts.server_problems))
    check_redis(facts)
    yield from operations.packages(facts)


def check_redis(facts: Facts) -> None:
    """Raise PreconditionError if the installed Redis is too old."""
    if facts.server and facts.redis < REDIS_AT_LEAST:
        raise PreconditionError(
            f"{facts.server} is {dotted(facts.redis)}, but 7.0 or later is required."
            f" {system_programs.CONDA_REDIS}"
        )
