"""Read servers.json, which configures a host's Redis server and Sentinel in `wait` mode."""

from __future__ import annotations

from pathlib import Path

import msgspec

from wc.backends.sentinel.sentinels import Login
from wc.core.config import ReplicaAddress, TLSFiles

#: The Redis user that servers and Sentinels use to talk to each other.
USER = "peer"


class Setup(msgspec.Struct, frozen=True):
    """The contents of servers.json.

    ``service`` is the Sentinel service name and ``program`` is the path to the Redis executable.
    The ``etc`` directory holds the provisioned configuration files, ``work`` holds the live ones,
    and ``data`` holds Redis's data. A failover starts when ``quorum`` Sentinels have not heard from
    the primary for ``down_after`` seconds.
    """

    service: str
    host: str
    etc: Path
    work: Path
    data: Path
    secret: Path
    quorum: int
    servers: tuple[ReplicaAddress, ...]
    sentinels: tuple[ReplicaAddress, ...]
    program: str = "redis-server"
    down_after: float = 2.0
    tls: TLSFiles | None = None

    @classmethod
    def read(cls, path: Path) -> Setup:
        """Load the settings from a file. Raises OSError or ValueError on failure."""
        return msgspec.json.decode(path.read_bytes(), type=cls, dec_hook=lambda _, path: Path(path))

    @property
    def own(self) -> ReplicaAddress:
        return next(server for server in self.servers if server.name == self.host)

    def password(self) -> str:
        return self.secret.read_text().strip()

    def login(self) -> Login:
        return Login(USER, self.password(), self.tls)


def say(message: str) -> None:
    """Print a message to the program's log, without buffering."""
    print(message, flush=True)
