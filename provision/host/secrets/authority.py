"""Choose the cluster's certificate authority (CA), and issue a certificate to each host.

A certificate is renewed once half of its lifetime has passed. It keeps its key and subject, so old
and new certificates work together, and the hosts can be updated in any order.
"""

from __future__ import annotations

from collections import Counter
from datetime import UTC, datetime, timedelta
from functools import cache

from provision.host.layout import CA_KEY, CLIENT_KEY, SERVER_KEY
from provision.host.secrets import certificates
from provision.host.secrets.files import Identity, Key
from provision.host.secrets.survey import Survey, sha256
from provision.inventory.model import Host

CA_LIFETIME, HOST_LIFETIME = timedelta(days=3650), timedelta(days=730)


class Authority:
    """The CA that most hosts use, or a new CA if no host has a usable key.

    Raises PreconditionError if the key may be on an unreachable host.
    """

    def __init__(self, survey: Survey) -> None:
        self.survey = survey
        # Each host checks certificates against its own clock, so the fastest clock counts.
        clocks = (datetime.fromtimestamp(facts.clock, UTC) for facts in survey.facts.values())
        self.now = max([datetime.now(UTC), *clocks])
        self.installed = {
            host: certificate
            for host, facts in survey.facts.items()
            if (certificate := certificates.read(facts.ca_certificate, facts.ca_certificate))
        }
        self.key = self._choose_key()
        matching = [one for one in self.installed.values() if one.key_hash == self.key.sha256]
        newest = max(matching, key=lambda one: one.expires, default=None)
        if not newest or newest.expires < self.now + CA_LIFETIME / 2:
            newest = certificates.for_authority(self.key.read(), self.now + CA_LIFETIME)
        self.certificate = newest.pem

    def is_foreign(self, host: Host) -> bool:
        """Return True if a host currently trusts a different CA."""
        return host in self.installed and self.installed[host].key_hash != self.key.sha256

    def identity(self, host: Host) -> Identity:
        """Return the keys and certificates that a host should have, reusing the valid ones."""
        current = certificates.read(self.survey.facts[host].host_certificate, self.certificate)
        copies = {self.survey.hash_on(host, name): name for name in (CLIENT_KEY, SERVER_KEY)}
        if current and current.key_hash in copies and current.addresses == (host.address,):
            key = self._stored_key(copies[current.key_hash], current.key_hash)
        else:
            key, current = _new_key(), None
        if not current or current.expires < self.now + HOST_LIFETIME / 2:
            current = certificates.for_host(
                host.name, host.address, key.read(), self.key.read(), self.now + HOST_LIFETIME
            )
        return Identity(self.key, self.certificate, key, current.pem)

    def _choose_key(self) -> Key:
        held = self.survey.votes(CA_KEY)
        trusted = Counter(one.key_hash for one in self.installed.values())
        for digest, _ in (trusted + held).most_common():
            key = self._stored_key(CA_KEY, digest)
            if digest not in held:
                self.survey.require_all_hosts("certificate authority")
            elif digest in trusted or certificates.is_key(key.read()):
                return key
        self.survey.require_all_hosts("certificate authority")
        return _new_key()

    def _stored_key(self, name: str, digest: str) -> Key:
        return Key(digest, cache(lambda: self.survey.fetch(name, digest)))


def _new_key() -> Key:
    pem = certificates.new_key()
    return Key(sha256(pem), lambda: pem)
