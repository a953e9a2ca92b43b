"""Manage the Redis passwords, which are generated once and shared by all hosts.

Passwords are stored only on the hosts. The gathered facts and the ACL file contain only SHA-256
hashes. An existing password passes through the controller only when it must be copied to another
host.

A Redis user gets a new password only if no host has one yet. If the hosts have different passwords
for a user, the most common one is used.
"""

from __future__ import annotations

import hashlib
import secrets
import threading
from collections import Counter
from collections.abc import Callable, Iterable, Mapping

from provision.host.gathering.facts import Facts
from provision.host.redis_users import USERS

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
                self.hashes[user] = hashlib.sha256(value).hexdigest()

    def value(self, user: str) -> bytes:
        """Return a user's password, fetching it on first use.

        Raises ValueError if the password has changed since the facts were gathered. Errors from
        `fetch` propagate.
        """
        with self._lock:
            if user not in self._values:
                value = self._fetch(user, self.hashes[user])
                if hashlib.sha256(value).hexdigest() != self.hashes[user]:
                    raise ValueError(
                        f"The {user} password changed while it was being read. Try again."
                    )
                self._values[user] = value
            return self._values[user]


def majority_hashes(
    facts_by_host: Mapping[str, Facts], path_of: Callable[[str, str], str]
) -> dict[str, str]:
    """Return the most common password hash for each user, omitting users with no password.

    Ties go to the first host in `facts_by_host`. `path_of(host, user)` returns the path of a
    password file.
    """
    empty = hashlib.sha256(b"").hexdigest()
    hashes = {}
    for user in USERS:
        files = [facts.paths.get(path_of(host, user)) for host, facts in facts_by_host.items()]
        votes = Counter(file.sha256 for file in files if file and file.sha256 not in ("", empty))
        if votes:
            hashes[user] = votes.most_common(1)[0][0]
    return hashes


def missing_secrets(hashes: Mapping[str, str], facts: Iterable[Facts]) -> list[str]:
    """Return the Redis users whose passwords might exist only on an unreachable host.

    Users that do not appear in any ACL file are skipped. They were added in this version of
    faultline, so they have no passwords yet.
    """
    files = [fact.redis_users for fact in facts if fact.redis_users]
    existing = frozenset().union(*files) if files else frozenset(USERS)
    return [user for user in USERS if user not in hashes and user in existing]
