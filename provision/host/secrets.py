"""The passwords of the cluster's Redis users: made once, kept only on the hosts, the same on all.

Facts have their SHA-256, as Redis' ACL file does. A password itself passes through the controller
only when a host lacks it and another host has it. A new password is made only if no host has one.
When hosts differ, the password that most of them have is kept.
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
    """A password for each user. Safe for threads.

    `hashes` are the SHA-256, in hexadecimal and by user, of the passwords that hosts have. The
    other users get new passwords. `fetch(user, hash)` reads a password from a host that has it.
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
        """Return the user's password, fetched when first needed.

        Raises what `fetch` raises, and ValueError when the file has changed since the facts were
        gathered.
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
    """Return each user's SHA-256 as most hosts have it, without users whose secret no host has.

    `facts_by_host` is in the inventory's order, which decides a draw; `path_of(host, user)` is the
    path of a secret's file.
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
    """Return the users whose password only an unreachable host may have.

    None of these `facts` has their password. A user that is in none of the ACL files here is new
    with this version, and has no password yet.
    """
    files = [fact.redis_users for fact in facts if fact.redis_users]
    existing = frozenset().union(*files) if files else frozenset(USERS)
    return [user for user in USERS if user not in hashes and user in existing]
