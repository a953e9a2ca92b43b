"""Install a host's passwords, keys and certificates, and restart the programs that read them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial

from provision.host import layout, operations
from provision.host.actions import Action, Command
from provision.host.gathering.facts import Facts
from provision.host.redis_users import PROGRAMS, USERS
from provision.host.secrets.passwords import Secrets
from provision.host.secrets.survey import sha256
from provision.host.supervisord.supervision import REDIS, SENTINEL
from provision.inventory.model import Host, Inventory


@dataclass(frozen=True)
class Key:
    """A secret's hash, and a function that fetches the secret if it is needed."""

    sha256: str
    read: Callable[[], bytes]


@dataclass(frozen=True)
class Identity:
    """Everything that one host needs for TLS, in PEM format."""

    ca_key: Key
    ca_certificate: bytes
    key: Key
    certificate: bytes


@dataclass(frozen=True)
class Reader:
    """The user and group that own a secret, and the programs to restart when it changes."""

    user: str = "root"
    group: str = "root"
    programs: tuple[str, ...] = ()


def passwords(
    facts: Facts, inventory: Inventory, host: Host, secrets: Secrets, clients: Reader
) -> Iterator[Action]:
    """Install the Redis passwords and the object store credentials."""
    folder, redis = inventory.folder(host), inventory.redis_user
    peers = (REDIS, SENTINEL) if inventory.redis.replication == "wait" else ()
    readers = dict.fromkeys(PROGRAMS, clients) | {"peer": Reader(redis, redis, peers)}
    for user in USERS:
        password = Key(secrets.hashes[user], partial(secrets.value, user))
        yield from _secret(facts, folder, user, password, readers.get(user, Reader()))
    credentials = Key(sha256(inventory.credentials()), inventory.credentials)
    yield from _secret(facts, folder, layout.CREDENTIALS, credentials, clients)


def tls(
    facts: Facts, inventory: Inventory, host: Host, identity: Identity, clients: Reader
) -> Iterator[Action]:
    """Install the keys and certificates. Redis and its clients each get a copy of the host key."""
    folder, redis = inventory.folder(host), inventory.redis_user
    running = layout.program_names(inventory, host)
    servers = Reader(redis, redis, tuple(name for name in (REDIS, SENTINEL) if name in running))
    # The CA's key comes first, so that an interrupted run cannot leave a CA without a key.
    yield from _secret(facts, folder, layout.CA_KEY, identity.ca_key, Reader())
    yield from _secret(facts, folder, layout.CLIENT_KEY, identity.key, clients)
    yield from _secret(facts, folder, layout.SERVER_KEY, identity.key, servers)
    yield from operations.directory(facts, layout.tls_folder(folder), "root", "root", 0o755)
    paths, notify = layout.tls_files(folder), servers.programs + clients.programs
    yield from operations.file(facts, paths["ca"], identity.ca_certificate, notify=notify)
    yield from operations.file(facts, paths["certificate"], identity.certificate, notify=notify)


def no_tls(facts: Facts, folder: str) -> Iterator[Action]:
    """Remove any keys and certificates. The programs must already have restarted without TLS."""
    if found := [path for path in layout.tls_paths(folder) if path in facts.paths]:
        found.append(layout.secret_path(folder, "*.key.*.new"))  # left by interrupted uploads
        yield Command("remove the TLS keys and certificates", f"rm -rf {' '.join(found)}")


def _secret(facts: Facts, folder: str, name: str, key: Key, reader: Reader) -> Iterator[Action]:
    return operations.file(
        facts,
        layout.secret_path(folder, name),
        key.read,
        sha256=key.sha256,
        owner=reader.user,
        group=reader.group,
        mode=0o600,
        secret=True,
        notify=reader.programs,
    )
