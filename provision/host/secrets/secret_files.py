"""Find the secrets that the hosts already have in etc/secrets/, and install secrets there."""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from provision.host import operations
from provision.host.actions import Action, PreconditionError
from provision.host.facts import Facts
from provision.host.layout import secret_path
from provision.inventory.schema import Host, Inventory

BRING_BACK = (
    "Bring each unreachable host back up, or remove it from the inventory if it was never"
    " provisioned or is gone for good."
)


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
