"""Detect the changes that keep an updated host from connecting to those not yet updated."""

from __future__ import annotations

from provision.host import layout
from provision.host.facts import Facts
from provision.host.roles.host_context import HostContext
from provision.host.secrets.secret_files import Identity
from provision.inventory.schema import RedisSettings


def changes_links(facts: Facts, context: HostContext, identity: Identity | None) -> bool:
    """Return True if a host's ports, passwords or certificate authority will change."""
    redis = context.inventory.redis
    return (
        _changes_ports(facts, redis)
        or _changes_passwords(facts, context)
        or _changes_tls(facts, redis, identity)
    )


def _changes_ports(facts: Facts, redis: RedisSettings) -> bool:
    if any(server.port != redis.port for server in facts.config.servers):
        return True
    return any(sentinel.port != redis.sentinel_port for sentinel in facts.config.sentinels)


def _changes_passwords(facts: Facts, context: HostContext) -> bool:
    for user, password in context.passwords.items():
        installed = facts.paths.get(layout.secret_path(context.folder, user))
        if installed is None or installed.sha256 != password.sha256:
            return True
    return False


def _changes_tls(facts: Facts, redis: RedisSettings, identity: Identity | None) -> bool:
    if facts.config.has_tls != redis.tls:
        return True
    return identity is not None and identity.ca_certificate != facts.ca_certificate
