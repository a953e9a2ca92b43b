"""Plan TLS for the whole cluster, before any host is changed, and install the certificates.

Two hosts can only communicate if both use plaintext, or if both trust the same certificate
authority. Provisioning therefore refuses to switch only some of the hosts.

Every host has the authority's key, just as it has the admin password. The controller therefore
keeps no state, and any host can be replaced.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator

from provision.host import layout, operations
from provision.host.facts import Facts
from provision.host.operations import Action, Command, PreconditionError
from provision.host.secrets.secret_files import (
    BRING_BACK,
    Identity,
    Reader,
    Survey,
    secret,
)
from provision.host.supervision import REDIS, SENTINEL
from provision.inventory.schema import Host, Inventory

PLAINTEXT_NOTE = "Redis traffic is not encrypted. Set tls = true under [redis]."


def plan(
    survey: Survey, hosts: Collection[Host], note: Callable[[str], None]
) -> dict[Host, Identity]:
    """Return the keys and certificates for each of `hosts`, or {} if TLS is off.

    Raises PreconditionError if provisioning `hosts` would cut them off from the other hosts.
    """
    wanted = survey.inventory.redis.tls
    provisioned = [host for host, facts in survey.facts.items() if facts.config.servers]

    def require_together(change: str, outdated: list[Host]) -> None:
        if excluded := [host.name for host in outdated if host not in hosts]:
            raise PreconditionError(
                f"Cannot {change} without {', '.join(excluded)}, because the hosts would be unable"
                " to communicate. Run `fab provision` without --limit."
            )
        if not (outdated and survey.unreachable):
            return
        names = ", ".join(survey.unreachable)
        if outdated == provisioned:
            raise PreconditionError(f"Cannot reach {names} to {change} on all hosts. {BRING_BACK}")
        # An earlier run has already switched some hosts, so it is better to continue.
        note(f"Cannot reach {names} to {change}. Run `fab provision` again when all hosts are up.")

    switching = [host for host in provisioned if survey.facts[host].config.has_tls != wanted]
    require_together(f"turn TLS {'on' if wanted else 'off'}", switching)
    for host, facts in survey.facts.items():
        # The files may be up to date while the programs still run with the previous settings.
        if host not in hosts and facts.pending and facts.host_certificate:
            note(
                f"Provisioning of {host.name} was interrupted, so its TLS settings may be out of"
                " date. Run `fab provision` without --limit."
            )
    if not wanted:
        if survey.inventory.cluster.connection == "ssh":
            note(PLAINTEXT_NOTE)
        return {}
    for host in hosts:
        if problems := survey.facts[host].server_problems:
            raise PreconditionError(f"{host.name}: {' '.join(problems)}")

    from provision.host.secrets.certificates import Authority  # noqa: PLC0415 - slow to import

    authority = Authority(survey)
    foreign = [host for host in provisioned if authority.is_foreign(host)]
    require_together("replace the certificate authority", foreign)
    return {host: authority.identity(host) for host in hosts}


def install(
    facts: Facts, inventory: Inventory, host: Host, identity: Identity, clients: Reader
) -> Iterator[Action]:
    """Install the keys and certificates. Redis and its clients each get a copy of the host key."""
    folder, redis = inventory.folder(host), inventory.redis_user
    running = layout.program_names(inventory, host)
    servers = Reader(redis, redis, tuple(name for name in (REDIS, SENTINEL) if name in running))
    # The CA's key comes first, so that an interrupted run cannot leave a CA without a key.
    yield from secret(facts, folder, layout.CA_KEY, identity.ca_key, Reader())
    yield from secret(facts, folder, layout.CLIENT_KEY, identity.key, clients)
    yield from secret(facts, folder, layout.SERVER_KEY, identity.key, servers)
    yield from operations.directory(facts, layout.tls_folder(folder), "root", "root", 0o755)
    paths, notify = layout.tls_files(folder), servers.programs + clients.programs
    yield from operations.file(facts, paths["ca"], identity.ca_certificate, notify=notify)
    yield from operations.file(facts, paths["certificate"], identity.certificate, notify=notify)


def remove(facts: Facts, folder: str) -> Iterator[Action]:
    """Remove any keys and certificates. The programs must already have restarted without TLS."""
    if found := [path for path in layout.tls_paths(folder) if path in facts.paths]:
        found.append(layout.secret_path(folder, "*.key.*.new"))  # left by interrupted uploads
        yield Command("remove the TLS keys and certificates", f"rm -rf {' '.join(found)}")
