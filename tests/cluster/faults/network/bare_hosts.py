"""Two hosts without programs or timers, so that a test controls every packet and every check."""

import ctypes
import errno
import pwd
import socket
import time
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import cache

from faultline.cluster.faults.network.addresses import Coverage
from faultline.cluster.faults.network.iptables_rules import plan
from faultline.cluster.faults.network.partition_options import PartitionOptions, parse_partition
from provision.agent.fault_records import Record
from provision.agent.faults.interfaces import ListInterfaces
from provision.agent.faults.partition_faults import CanDelay
from provision.agent.system_commands import run
from provision.host import namespaces
from tests.end_to_end.support import inside
from tests.support.netns import SECONDS, poll, unique_name, write_inventory

WORKER = "nobody"
#: The address of h2's Redis, where the tests listen instead.
SERVER = ("198.18.0.2", 6379)
FAULT_SECONDS = 600


@cache
def has_netem():
    return CanDelay(by_nfqueue=False).run("")


@contextmanager
def bare_hosts(folder):
    document = {
        "cluster": {"name": unique_name(), "connection": "netns"},
        "workers": {"user": WORKER},
        "hosts": [{"name": f"h{n}", "address": f"198.18.0.{n}"} for n in (1, 2)],
    }
    inventory = write_inventory(folder / "inventory.toml", document).inventory
    with ExitStack() as cleanup:
        cleanup.callback(namespaces.remove, inventory)
        namespaces.create(inventory, inventory.hosts)
        hosts = BareHosts(inventory, str(folder), cleanup)
        cleanup.callback(hosts.heal)
        yield hosts


class BareHosts:
    """Clients on h1 and a server on h2, with the code of `fab partition` between them."""

    def __init__(self, inventory, folder, cleanup):
        self._inventory = inventory
        self._folder = folder
        self._cleanup = cleanup
        self._faults = []
        # A new link takes a moment to come up.
        poll(lambda: self.socket("h1").connect_ex(SERVER) == errno.ECONNREFUSED)
        self.server = self.socket("h2")
        self.server.bind(SERVER)
        self.server.listen()

    def on(self, host):
        return inside(self._inventory.namespace(self._inventory.host(host)))

    def shell(self, host, script):
        with self.on(host):
            return run("sh", "-ec", script)

    def socket(self, host, user="root", kind=socket.SOCK_STREAM, family=socket.AF_INET):
        with self.on(host), _owned_by(user):
            new_socket = socket.socket(family, kind)
        new_socket.settimeout(SECONDS)
        return self._cleanup.enter_context(new_socket)

    def accept(self):
        receiver, _ = self.server.accept()
        receiver.settimeout(SECONDS)
        return self._cleanup.enter_context(receiver)

    def connect(self, user=WORKER):
        """Return h1's and h2's end of a new connection."""
        sender = self.socket("h1", user)
        sender.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sender.connect(SERVER)
        return sender, self.accept()

    def partition(self, **options):
        spec, _, _ = parse_partition(self._inventory, PartitionOptions(**options))
        if spec.delay and not has_netem():
            spec = replace(spec, by_nfqueue=True)
        interfaces = {}
        for host in ("h1", "h2"):
            with self.on(host):
                interfaces[host] = ListInterfaces(queues=True, uids=True).run(self._folder)
        coverage = Coverage(self._inventory, interfaces)

        tag = f"{len(self._faults):06x}"
        name = f"partition-{tag}"
        for host in spec.affected_hosts(self._inventory):
            fault = plan(coverage, host, spec, name, tag, FAULT_SECONDS).fault
            with self.on(host.name):
                record = _record(name, before=fault.prepare(self._folder))
                self._faults.append((host.name, fault, record))
                fault.inject(self._folder, record)

    def check(self):
        """Check the faults as their timers would, and return the reasons why any have ended."""
        reasons = []
        for host, fault, record in self._faults:
            with self.on(host):
                reasons.append(fault.inspect(self._folder, record).why_vanished)
        return [reason for reason in reasons if reason]

    def affected_packets(self):
        total = 0
        for host, fault, record in self._faults:
            with self.on(host):
                total += fault.packets(record)
        return total

    def heal(self):
        while self._faults:
            host, fault, record = self._faults.pop()
            with self.on(host):
                fault.heal(self._folder, record)


@contextmanager
def _owned_by(user):
    """Make new sockets belong to a user. Unlike seteuid, this does not affect other threads."""
    libc = ctypes.CDLL(None)
    previous = libc.setfsuid(pwd.getpwnam(user).pw_uid)
    try:
        yield
    finally:
        libc.setfsuid(previous)


def _record(name, before):
    blank = Record(**dict.fromkeys(Record._fields))
    return blank._replace(id=name, deadline=time.time() + FAULT_SECONDS, before=before)
