"""Which keys and certificates each host gets.

The hosts are plain folders, and OpenSSL verifies the certificates in them.
"""

from __future__ import annotations

import shutil
import ssl
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from functools import cache
from itertools import product
from pathlib import Path

import pytest

from provision.agent.facts import PathFact
from provision.host.facts import Facts
from provision.host.operations import PreconditionError, WriteFile
from provision.host.probes.stored_config import StoredConfig
from provision.host.secrets import certificates, host_tls
from provision.host.secrets.secret_files import Reader, Survey, sha256
from provision.inventory.inventory_file import InventoryError, load
from provision.inventory.schema import Host

ALL = ("h1", "h2", "h3")
SERVERS = [{"host": name} for name in ALL]
CA, HOST = "tls/ca.crt", "tls/host.crt"
CA_KEY, CLIENT_KEY, SERVER_KEY = (f"secrets/{name}.key" for name in ("ca", "client", "server"))
FILES = (CA_KEY, CLIENT_KEY, SERVER_KEY, CA, HOST)


class Cluster:
    def __init__(self, folder: Path) -> None:
        folder.mkdir(exist_ok=True)
        (folder / "inventory.toml").write_text('[cluster]\nname = "lab"\n[redis]\ntls = true\n')
        inventory = load(folder / "inventory.toml")
        hosts = tuple(replace(host, data=str(folder)) for host in inventory.hosts)
        self.inventory = replace(inventory, hosts=hosts)
        self.configs: dict[str, dict[str, object]] = {}
        self.pending: frozenset[str] = frozenset()
        self.fetched: list[str] = []
        self.notes: list[str] = []
        self.contexts: dict[tuple[object, ...], ssl.SSLContext] = {}

    def etc(self, name: str) -> Path:
        return Path(self.inventory.folder(self.inventory.host(name)), "etc")

    def facts(self, name: str) -> Facts:
        etc = self.etc(name)
        found = {path: path.read_bytes() for path in etc.glob("*/*")}
        return Facts(
            paths={str(p): PathFact("file", "", "", "", sha256=sha256(found[p])) for p in found},
            ca_certificate=found.get(etc / CA, b""),
            host_certificate=found.get(etc / HOST, b""),
            config=StoredConfig.decode(self.configs.get(name, {})),
            pending=self.pending,
        )

    def read(self, host: Host, path: str) -> bytes:
        self.fetched.append(path)
        return Path(path).read_bytes()

    def provision(self, *limit: str, down: str = "", stop_after: int = -1) -> list[tuple[str, str]]:
        """Write the planned files, and return a (host, file name) pair for each."""
        facts = {host: self.facts(host.name) for host in self.inventory.hosts if host.name != down}
        hosts = [host for host in facts if host.name in (limit or ALL)]
        written: list[tuple[str, str]] = []
        planned = host_tls.plan(Survey(self.inventory, facts, self.read), hosts, self.notes.append)
        for host, identity in planned.items():
            for action in host_tls.install(facts[host], self.inventory, host, identity, Reader()):
                if len(written) == stop_after:
                    return written
                if isinstance(action, WriteFile):
                    path = Path(action.path)
                    path.parent.mkdir(parents=True, exist_ok=True)
                    path.write_bytes(action.content)
                    written.append((host.name, str(path.relative_to(self.etc(host.name)))))
            self.configs[host.name] = {"servers": SERVERS, "tls": {}}
        return written

    def context(self, name: str, protocol: int, key: str) -> ssl.SSLContext:
        """Return a host's TLS context. Contexts are cached, because loading keys is slow."""
        ca, certificate, private_key = paths = [self.etc(name) / file for file in (CA, HOST, key)]
        content = (protocol, *(path.read_bytes() for path in paths))
        if content not in self.contexts:
            context = self.contexts[content] = ssl.SSLContext(protocol)
            context.verify_mode, context.verify_flags = ssl.CERT_REQUIRED, ssl.VERIFY_X509_STRICT
            context.load_verify_locations(ca)
            context.load_cert_chain(certificate, private_key)
            if protocol == ssl.PROTOCOL_TLS_SERVER:
                context.num_tickets = 0  # session tickets are slow to create, and never used here
        return self.contexts[content]

    def assert_trust(self) -> None:
        """Complete a strict, mutual handshake between every pair of hosts."""
        clients = {name: self.context(name, ssl.PROTOCOL_TLS_CLIENT, CLIENT_KEY) for name in ALL}
        servers = {name: self.context(name, ssl.PROTOCOL_TLS_SERVER, SERVER_KEY) for name in ALL}
        for source, target in product(self.inventory.hosts, repeat=2):
            names = handshake(clients[source.name], servers[target.name], target.address)
            assert names == (("IP Address", source.address),)


@cache  # handshakes are slow, and hosts whose files have not changed keep their contexts
def handshake(client_context, server_context, server_address):
    """Complete a mutual handshake, and return the names in the client's certificate."""
    up = ssl.MemoryBIO()
    down = ssl.MemoryBIO()
    client = client_context.wrap_bio(down, up, server_hostname=server_address)
    server = server_context.wrap_bio(up, down, server_side=True)
    for end in (client, server) * 3:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    return server.getpeercert()["subjectAltName"]


@pytest.fixture
def hosts(tmp_path: Path) -> Cluster:
    cluster = Cluster(tmp_path)
    cluster.provision()
    return cluster


def test_reprovisioning_does_not_read_or_write_any_keys(hosts: Cluster) -> None:
    hosts.assert_trust()
    assert hosts.provision() == hosts.fetched == []


@pytest.mark.parametrize("name", FILES)
def test_a_damaged_file_is_repaired_without_changing_other_hosts(
    hosts: Cluster, tmp_path: Path, name: str
) -> None:
    """The file is missing, empty, truncated, binary, or copied from another cluster or host."""
    other = Cluster(tmp_path / "other")
    other.provision()
    path = hosts.etc("h1") / name
    copies = [(etc / name).read_bytes() for etc in (other.etc("h1"), hosts.etc("h2"))]
    for content in (None, b"", path.read_bytes()[:100], b"\xff\0", *copies):
        path.unlink()
        if content is not None:
            path.write_bytes(content)
        assert {host for host, _ in hosts.provision()} <= {"h1"}
        assert (hosts.etc("h1") / CA_KEY).read_bytes() == (hosts.etc("h2") / CA_KEY).read_bytes()
        hosts.assert_trust()
        assert hosts.provision() == []


@pytest.mark.parametrize("written", range(1, 7))
def test_provisioning_reuses_the_ca_key_after_an_interruption(tmp_path: Path, written: int) -> None:
    hosts = Cluster(tmp_path)
    hosts.provision(stop_after=written)
    assert ("h1", CA_KEY) not in hosts.provision()
    hosts.assert_trust()


def test_a_new_certificate_can_be_issued_while_another_host_is_down(hosts: Cluster) -> None:
    shutil.rmtree(hosts.etc("h1"))
    del hosts.configs["h1"]
    h1, h2, h3 = hosts.inventory.hosts
    hosts.inventory = replace(hosts.inventory, hosts=(h1, replace(h2, address="198.18.0.9"), h3))
    hosts.provision("h1", down="h3")
    hosts.provision("h2", down="h3")
    hosts.assert_trust()


def test_certificates_never_expire(hosts: Cluster) -> None:
    authority = (hosts.etc("h1") / CA).read_bytes()
    for name in (CA, HOST):
        certificate = certificates.read((hosts.etc("h1") / name).read_bytes(), authority)
        assert certificate.expires.year == 9999


def test_hosts_trust_each_other_while_expiring_certificates_are_renewed(hosts: Cluster) -> None:
    """Provisioning is interrupted after every file."""
    expires = datetime(datetime.now(UTC).year + 2, 1, 1, tzinfo=UTC)
    for host in hosts.inventory.hosts:
        etc = hosts.etc(host.name)
        ca_key, key = (etc / CA_KEY).read_bytes(), (etc / CLIENT_KEY).read_bytes()
        (etc / CA).write_bytes(certificates.for_authority(ca_key, expires).pem)
        certificate = certificates.for_host(host.name, host.address, key, ca_key, expires)
        (etc / HOST).write_bytes(certificate.pem)

    for expected in product(ALL, [CA, HOST]):
        assert hosts.provision(stop_after=1) == [expected]
        hosts.assert_trust()
    assert hosts.provision() == []


def test_the_ca_is_replaced_only_if_no_host_has_its_key(hosts: Cluster) -> None:
    # Only h3 has the right key, so provisioning is refused while h3 is down.
    (hosts.etc("h1") / CA_KEY).write_bytes(certificates.new_key())
    (hosts.etc("h2") / CA_KEY).unlink()
    with pytest.raises(PreconditionError, match=r"h3.*only copy"):
        hosts.provision(down="h3")
    assert hosts.provision() == [("h1", CA_KEY), ("h2", CA_KEY)]
    # If every copy of the key is damaged, all hosts must be provisioned together to get a new CA.
    for name in ALL:
        (hosts.etc(name) / CA_KEY).write_text("damaged")
    with pytest.raises(PreconditionError, match=r"h2, h3.*--limit"):
        hosts.provision("h1")
    assert hosts.provision() == list(product(ALL, FILES))
    hosts.assert_trust()


@pytest.mark.parametrize("on", [True, False])
def test_tls_is_switched_on_or_off_for_all_hosts_together(hosts: Cluster, on: bool) -> None:
    # Changing the TLS setting is refused while a host is unreachable.
    configs = {False: {"servers": SERVERS}, True: hosts.configs["h1"]}
    hosts.configs = dict.fromkeys(ALL, configs[not on])
    hosts.inventory = replace(hosts.inventory, redis=replace(hosts.inventory.redis, tls=on))
    with pytest.raises(PreconditionError, match=f"Cannot reach h3.*tls = {str(not on).lower()}"):
        hosts.provision(down="h3")
    # Suppose that provisioning was interrupted after it changed the setting on h1. Provisioning a
    # subset of the hosts is then allowed only if it changes the setting on another host.
    hosts.configs["h1"] = configs[on]
    with pytest.raises(PreconditionError, match=r"h2, h3.*--limit"):
        hosts.provision("h1")
    hosts.provision("h2", down="h3")
    (note,) = hosts.notes
    assert "h3" in note


def test_provisioning_warns_if_an_excluded_host_needs_a_restart(hosts: Cluster) -> None:
    hosts.pending = frozenset({"redis"})
    hosts.provision("h1", "h2")
    (note,) = hosts.notes
    assert "h3" in note


def test_tls_is_refused_if_the_cluster_has_no_redis(tmp_path: Path) -> None:
    path = tmp_path / "inventory.toml"
    path.write_text('[cluster]\nname = "lab"\ncounting = false\n[redis]\ntls = true\n')
    with pytest.raises(InventoryError, match=r"tls = true .*counting = false"):
        load(path)
