"""Choose and install the Redis passwords, which are generated once and shared by all hosts."""

from __future__ import annotations

import secrets
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial

from provision import old_installations
from provision.host import layout
from provision.host.actions import Action
from provision.host.facts import Facts
from provision.host.redis_users import PROGRAMS, USERS
from provision.host.secrets.secret_files import (
    Key,
    Reader,
    Survey,
    secret,
    sha256,
)
from provision.host.supervision import REDIS, SENTINEL
from provision.inventory.schema import Host, Inventory

RANDOM_BYTES = 32


class Secrets:
    """A thread-safe store of Redis passwords.

    `hashes` maps users to the SHA-256 hex digests of their existing passwords. All other users get
    new passwords. `fetch(user, hash)` reads an existing password from a host.
    """

    def __init__(self, hashes: dict[str, str], fetch: Callable[[str, str], bytes]) -> None:
        self._fetch = fetch
        self._lock = threading.Lock()
        self._values: dict[str, bytes] = {}
        self.hashes = dict(hashes)
        for user in USERS:
            if user not in self.hashes:
                value = secrets.token_urlsafe(RANDOM_BYTES).encode()
                self._values[user] = value
                self.hashes[user] = sha256(value)

    def value(self, user: str) -> bytes:
        """Return a user's password, fetching it on first use. Errors from `fetch` propagate."""
        with self._lock:
            if user not in self._values:
                self._values[user] = self._fetch(user, self.hashes[user])
            return self._values[user]


def choose(survey: Survey) -> Secrets:
    """Return the most common password for each user, or a new one if no host has any.

    Raises PreconditionError if a missing password may be on an unreachable host.
    """
    hashes = {user: votes.most_common(1)[0][0] for user in USERS if (votes := survey.votes(user))}
    if lost := missing_secrets(hashes, survey.facts.values()):
        survey.require_all_hosts(f"Redis passwords for {', '.join(lost)}")
    return Secrets(hashes, survey.fetch)


def missing_secrets(hashes: Mapping[str, str], facts: Iterable[Facts]) -> list[str]:
    """Return the Redis users whose passwords might exist only on an unreachable host."""
    existing = old_installations.existing_redis_users(USERS, (fact.redis_users for fact in facts))
    return [user for user in existing if user not in hashes]


def install(
    facts: Facts, inventory: Inventory, host: Host, chosen: Secrets, clients: Reader
) -> Iterator[Action]:
    """Install the Redis passwords and the object store credentials."""
    folder, redis = inventory.folder(host), inventory.redis_user
    peers = (REDIS, SENTINEL) if inventory.redis.replication == "wait" else ()
    readers = dict.fromkeys(PROGRAMS, clients) | {"peer": Reader(redis, redis, peers)}
    for user in USERS:
        password = Key(chosen.hashes[user], partial(chosen.value, user))
        yield from secret(facts, folder, user, password, readers.get(user, Reader()))
    credentials = Key(sha256(inventory.credentials()), inventory.credentials)
    yield from secret(facts, folder, layout.CREDENTIALS, credentials, clients)
