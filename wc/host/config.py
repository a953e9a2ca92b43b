"""The driver and worker configuration, which provisioning writes to etc/wc.json on each host.

The file contains paths to secrets, but never the secrets themselves.
"""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import msgspec

from faultline_common.wording import sentence
from wc.errors import WordCountError
from wc.protocol.host_settings import HostSettings


class ConfigError(WordCountError):
    """The configuration file is missing, unreadable or incomplete."""


class ReplicaAddress(msgspec.Struct, frozen=True):
    """The address of a Redis server and the name of the host it runs on."""

    name: str = msgspec.field(name="host")
    host: str = msgspec.field(name="address")
    port: int


class TLSFiles(msgspec.Struct, frozen=True):
    """The paths to the cluster's CA certificate, and to this host's certificate and key."""

    ca: Path
    certificate: Path
    key: Path


@dataclass(frozen=True, kw_only=True)
class Config(HostSettings):
    """One host's view of the cluster, in addition to the settings from the inventory.

    - ``checkpoint_seconds``: 0 disables checkpoints.
    - ``checkpoint_by_cost``: whether to delay expensive checkpoints beyond ``checkpoint_seconds``.
    - ``saves_results``: whether to save each finished job on disk (wc/transfer/saved_result.py).
    - ``data``: the host's data directory, or None if the host only has a ``jobs`` directory.

    In the `crdt` and `single` modes, each entry in ``replicas`` is one server. In the `wait` and
    `raft` modes, several ``servers`` form one replica, which is named after the first host. If
    there are ``sentinels``, they track which server is the primary.
    """

    cluster: str
    host: str
    jobs: Path
    replicas: tuple[ReplicaAddress, ...]
    origins: tuple[str, ...]
    secrets: dict[str, Path]
    servers: tuple[ReplicaAddress, ...] = ()
    checkpoint_seconds: float = 0.0
    checkpoint_by_cost: bool = False
    saves_results: bool = False
    data: Path | None = None
    sentinels: tuple[ReplicaAddress, ...] = ()
    # A file of NAME=VALUE environment variables with credentials for remote storage.
    credentials: Path | None = None
    # The directory that records partitions on hosts without a firewall (wc/backends/redis/cuts.py).
    cuts: Path | None = None
    tls: TLSFiles | None = None

    def current_workers_per_host(self) -> int:
        """Return ``workers_per_host`` as it is now, because changing it restarts no programs."""
        if self.data:
            with suppress(OSError, ValueError):
                content = (self.data / "etc/wc.json").read_bytes()
                return msgspec.json.decode(content, type=_Workers).workers_per_host
        return self.workers_per_host

    def password(self, user: str) -> str:
        """Return the Redis password for ``user`` (admin, driver or worker).

        Raises ConfigError if the file cannot be read. The message never includes the password.
        """
        path = self.secrets[user]
        try:
            return path.read_text().strip()
        except OSError as error:
            raise ConfigError(
                f"Cannot read the password for Redis user '{user}' from {path}: {error.strerror}."
            ) from None


class _Workers(msgspec.Struct, frozen=True):
    workers_per_host: int


def load(path: Path) -> Config:
    """Read a configuration file. Raises ConfigError if it is invalid."""
    try:
        # Path is the only type here that needs a dec_hook.
        config = msgspec.json.decode(
            path.read_bytes(), type=Config, dec_hook=lambda _, raw: Path(raw)
        )
        if config.credentials:
            _export_credentials(config.credentials)
        return config
    except OSError as error:
        raise ConfigError(f"Cannot read {path}: {error.strerror}.") from None
    except ValueError as error:
        raise ConfigError(f"{path}: {sentence(error)} Run `fab provision` again.") from None


def _export_credentials(path: Path) -> None:
    """Export credentials as environment variables so that the storage clients can find them."""
    with suppress(OSError):  # commands that do not need credentials may be unable to read the file
        for line in path.read_text(encoding="utf-8").splitlines():
            name, equals_sign, value = line.partition("=")
            if equals_sign and not name.startswith("#"):
                os.environ[name.strip()] = value.strip()
