"""Choose the Redis passwords, which are generated once and shared by all hosts."""

from __future__ import annotations

import secrets
import threading
from collections.abc import Callable, Iterable, Mapping

from provision.host.gathering.facts import Facts
from provision.host.redis_users import USERS
from provision.host.secrets.survey import Survey, sha256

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
    """Return the Redis users whose passwords might exist only on an unreachable host.

    Users that do not appear in any ACL file are skipped. They were added in this version of
    faultline, so they have no passwords yet.
    """
    files = [fact.redis_users for fact in facts if fact.redis_users]
    existing = frozenset().union(*files) if files else frozenset(USERS)
    return [user for user in USERS if user not in hashes and user in existing]
