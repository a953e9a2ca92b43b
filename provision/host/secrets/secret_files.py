"""Find the secrets that the hosts already have in etc/secrets/, and install secrets there.

The Redis passwords are generated once and shared by all hosts.
"""

from __future__ import annotations

import hashlib
import secrets
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import cache, partial

from provision.host import operations
from provision.host.facts import Facts
from provision.host.layout import CREDENTIALS, secret_path
from provision.host.operations import Action, PreconditionError
from provision.host.redis_users import BETWEEN_HOSTS, PROGRAMS, USERS
from provision.host.supervisord.supervision import REDIS, SENTINEL
from provision.inventory.schema import Host, Inventory

RANDOM_BYTES = 32
BRING_BACK = (
    "Bring each unreachable host back up, or remove it from the inventory if it was never"
    " provisioned or is gone for good."
)
_fetching = threading.Lock()


@dataclass(frozen=True)
class Key:
    """A secret's hash, and a function that fetches the secret if it is needed."""

    sha256: str
    read: Callable[[], bytes]

    @classmethod
    def of(cls, content: bytes) -> Key:
        return cls(sha256(content), lambda: content)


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


@dataclass(frozen=True)
class Survey:
    """The facts of every reachable host, including the hosts that `--limit` excludes.

    `facts` is in inventory order. `read(host, path)` returns the content of a file on a host.
    """

    inventory: Inventory
    facts: dict[Host, Facts]
    read: Callable[[Host, str], bytes]

    @property
    def unreachable(self) -> list[str]:
        return [host.name for host in self.inventory.hosts if host not in self.facts]

    def hash_on(self, host: Host, name: str) -> str:
        """Return the hash of a file in a host's etc/secrets/, or "" if it is missing or empty."""
        path = secret_path(self.inventory.folder(host), name)
        file = self.facts[host].paths.get(path)
        if file is None or file.sha256 == sha256(b""):
            return ""
        return file.sha256

    def votes(self, name: str) -> Counter[str]:
        """Count the hosts that have each version of a secret. Ties go to the first host."""
        digests = [self.hash_on(host, name) for host in self.facts]
        return Counter(digest for digest in digests if digest)

    def stored(self, name: str, digest: str) -> Key:
        """Return an existing secret. It is fetched only once, even if several threads read it."""
        fetch_once = cache(partial(self._fetch, name, digest))

        def read() -> bytes:
            with _fetching:
                return fetch_once()

        return Key(digest, read)

    def _fetch(self, name: str, digest: str) -> bytes:
        """Read a secret from the first host whose copy has the hash `digest`."""
        host = next(host for host in self.facts if self.hash_on(host, name) == digest)
        path = secret_path(self.inventory.folder(host), name)

        content = self.read(host, path)
        if sha256(content) != digest:
            raise PreconditionError(
                f"{path} on {host.name} changed during provisioning. Run `fab provision` again."
            )
        return content

    def require_all_hosts(self, secret: str) -> None:
        """Raise PreconditionError if an unreachable host may hold a secret that we cannot find."""
        if self.unreachable:
            raise PreconditionError(
                f"Cannot reach {', '.join(self.unreachable)}, which may hold the only copy of the"
                f" cluster's {secret}. {BRING_BACK}"
            )


def choose_passwords(survey: Survey) -> dict[str, Key]:
    """Return the most common password for each user, or a new one if no host has any.

    A host that needs a migration has no say in the passwords that the hosts use with each other.
    Until it has been migrated, it then cannot exchange data with a host that has.

    Raises PreconditionError if a missing password may be on an unreachable host.
    """
    up_to_date = {host: facts for host, facts in survey.facts.items() if not facts.needs_migration}

    passwords = {}
    for user in USERS:
        voters = replace(survey, facts=up_to_date) if user in BETWEEN_HOSTS else survey
        if votes := voters.votes(user):
            most_common_hash, _ = votes.most_common(1)[0]
            passwords[user] = survey.stored(user, most_common_hash)

    missing_users = [user for user in USERS if user not in passwords]
    is_migrating = len(up_to_date) < len(survey.facts)
    if missing_users and not is_migrating:
        survey.require_all_hosts(f"Redis passwords for {', '.join(missing_users)}")

    return {user: passwords[user] if user in passwords else _new_password() for user in USERS}


def _new_password() -> Key:
    return Key.of(secrets.token_urlsafe(RANDOM_BYTES).encode())


def install_passwords(
    facts: Facts, inventory: Inventory, host: Host, chosen: Mapping[str, Key], clients: Reader
) -> Iterator[Action]:
    """Install the Redis passwords and the object store credentials."""
    folder = inventory.folder(host)
    for user in USERS:
        reader = _password_reader(inventory, user, clients)
        yield from secret(facts, folder, user, chosen[user], reader)

    yield from secret(facts, folder, CREDENTIALS, Key.of(inventory.credentials()), clients)


def _password_reader(inventory: Inventory, user: str, clients: Reader) -> Reader:
    """Return who may read the password of a Redis user. By default, only root may."""
    if user in PROGRAMS:
        return clients
    if user != "peer":
        return Reader()

    # Only in wait mode do the servers read this file. With Raft, the password is in redis.conf.
    servers = (REDIS, SENTINEL) if inventory.redis.replication == "wait" else ()
    return Reader(inventory.redis_user, inventory.redis_user, servers)


def sha256(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()


def secret(facts: Facts, folder: str, name: str, key: Key, reader: Reader) -> Iterator[Action]:
    """Install a secret, and restart the programs that read it."""
    return operations.file(
        facts,
        secret_path(folder, name),
        key.read,
        sha256=key.sha256,
        owner=reader.user,
        group=reader.group,
        mode=0o600,
        secret=True,
        notify=reader.programs,
    )
