"""A host's configuration for its driver and workers: etc/wc.json, written by provisioning.

The file contains no secret, only the paths of files that do.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

import msgspec

from wc.core.messages import sentence
from wc.core.versions import FORMAT


class ConfigError(Exception):
    """The configuration file is missing, unreadable or incomplete."""


class ReplicaAddress(msgspec.Struct, frozen=True):
    """The address of a Redis server; ``name`` is its host's name."""

    name: str = msgspec.field(name="host")
    host: str = msgspec.field(name="address")
    port: int


class Config(msgspec.Struct, frozen=True):
    """One host's view of the cluster.

    ``repair_interval_seconds``, ``checkpoint_seconds``: 0 is never.
    ``checkpoint_by_cost``: costly checkpoints come later than after ``checkpoint_seconds``.
    ``data``: the host's data folder; None if the host has only the folder ``jobs``.
    ``replication``: the mode. In most modes each of ``replicas`` is one server. In the others
    several ``servers`` form one replica, which has the first host's name; ``sentinels``, if any,
    say which server is the primary.
    """

    cluster: str
    host: str
    jobs: Path
    replicas: tuple[ReplicaAddress, ...]
    origins: tuple[str, ...]
    secrets: dict[str, Path]
    lease_seconds: float
    max_deliveries: int
    write_quorum: int
    shared_files: bool
    adopt_after_seconds: float
    compact_after_seconds: float
    compact_bytes: int
    # These have defaults, as a file of an older version lacks them.
    repair_interval_seconds: float = 5.0
    repair_bytes_per_second: int = 8 << 20
    replication: str = "crdt"
    servers: tuple[ReplicaAddress, ...] = ()
    checkpoint_seconds: float = 0.0
    checkpoint_by_cost: bool = False
    data: Path | None = None
    sentinels: tuple[ReplicaAddress, ...] = ()
    # Number of workers of a host, and the maximum while a stream needs more.
    workers_per_host: int = 2
    workers_most: int = 2
    # A file of lines NAME=VALUE for the environment: credentials of the stores with the input.
    credentials: Path | None = None
    # The folder that lists the cuts of a host without a firewall (wc/backends/redis/cuts.py).
    cuts: Path | None = None

    def password(self, user: str) -> str:
        """Return the Redis password of ``user``: admin, driver or worker.

        Raises ConfigError, which names the file and never its content.
        """
        path = self.secrets[user]
        try:
            return path.read_text().strip()
        except OSError as error:
            raise ConfigError(
                f"Cannot read the {user} secret from {path}: {error.strerror}."
            ) from None


class _Version(msgspec.Struct, frozen=True):
    """The format of the file, and the faultline version that wrote it. Old files state neither."""

    format: int = 1
    version: str = "unknown"


def load(path: Path) -> Config:
    """Read a configuration file. Raises ConfigError, also for a later format."""
    try:
        header = msgspec.json.decode(path.read_bytes(), type=_Version)
        if header.format > FORMAT:
            raise ConfigError(
                f"{path} was written by faultline {header.version} in format {header.format}, but "
                f"this host only supports formats up to {FORMAT}. Run `fab provision` with the "
                "newer version."
            )
        # dec_hook converts paths, the only type here that JSON lacks.
        config = msgspec.json.decode(
            path.read_bytes(), type=Config, dec_hook=lambda _, raw: Path(raw)
        )
        _export_credentials(config.credentials)
        return config
    except OSError as error:
        raise ConfigError(f"Cannot read {path}: {error.strerror}.") from None
    except ValueError as error:
        raise ConfigError(f"{path}: {sentence(error)} Run `fab provision` again.") from None


def _export_credentials(path: Path | None) -> None:
    """Put credentials into this process' environment, where clients of stores look for them."""
    with suppress(OSError):  # the file may be unreadable for a command that needs no credentials
        for line in path.read_text(encoding="utf-8").splitlines() if path else []:
            name, is_pair, value = line.partition("=")
            if is_pair and not name.startswith("#"):
                os.environ[name.strip()] = value.strip()
