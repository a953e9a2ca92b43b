"""Find out which secrets the hosts already have, and read them when they are needed."""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

from provision.host.actions import PreconditionError
from provision.host.gathering.facts import Facts
from provision.host.layout import secret_path
from provision.inventory.model import Host, Inventory

BRING_BACK = (
    "Bring each unreachable host back up, or remove it from the inventory if it was never"
    " provisioned or is gone for good."
)


def sha256(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()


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
        file = self.facts[host].paths.get(secret_path(self.inventory.folder(host), name))
        return file.sha256 if file and file.sha256 != sha256(b"") else ""

    def votes(self, name: str) -> Counter[str]:
        """Count the hosts that have each version of a secret. Ties go to the first host."""
        return Counter(digest for host in self.facts if (digest := self.hash_on(host, name)))

    def fetch(self, name: str, digest: str) -> bytes:
        """Read a secret from a host whose copy has the hash `digest`.

        Raises PreconditionError if the file has changed since the facts were gathered.
        """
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
