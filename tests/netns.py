"""Real clusters for tests: unique names, real namespaces, real sshd, everything removed after.

Clusters of one machine may all use the same addresses: each has a network of its own.
"""

from __future__ import annotations

import inspect
import json
import os
import secrets
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import Any

import toml

from provision.agent.programs import supervisord
from provision.connect.contract import Connector
from provision.connect.factory import connect
from provision.connect.placement import placed
from provision.host import namespaces
from provision.host.layout import program_names
from provision.inventory.model import Inventory, load
from tests import forked
from tests.holding import Hold, hold
from tests.machine import require_root

CHECKOUT = Path(__file__).resolve().parent.parent
FAB = Path(sys.executable).with_name("fab")
#: Deadlines, not expectations: other work may share the machine, and one that is kept is free.
FAB_SECONDS = 240
SECONDS = 120.0

# Stands in for a route to the hosts: a proxy command that runs inside the switch's namespace.
RELAY = """
import os, socket, sys, threading
peer = socket.create_connection((sys.argv[1], int(sys.argv[2])))
def send():
    while data := os.read(0, 65536):
        peer.sendall(data)
    peer.shutdown(socket.SHUT_WR)
threading.Thread(target=send, daemon=True).start()
while data := peer.recv(65536):
    os.write(1, data)
"""
SSHD = """
HostKey {keys}/host_{host}
AuthorizedKeysFile {keys}/login.pub .ssh/authorized_keys
PidFile {keys}/{host}.pid
StrictModes no
UsePAM no
PasswordAuthentication no
# bash would otherwise read root's .bashrc at every command
Match User root
    SetEnv SHLVL=1
"""


@lru_cache  # tests ask for a host's folder thousands of times
def _load(path: Path, _written: int) -> Inventory:
    return placed(load(path))


@dataclass
class TestCluster:
    """A cluster of one test: its inventory, and the `fab` that is run with it."""

    __test__ = False
    path: Path
    checkout: Path = CHECKOUT
    program: tuple[str, ...] = (str(FAB),)

    @property
    def inventory(self) -> Inventory:
        return _load(self.path, self.path.stat().st_mtime_ns)

    @property
    def name(self) -> str:
        return self.inventory.cluster.name

    def connector(self, host: str) -> Connector:
        return connect(self.inventory, self.inventory.host(host))

    def folder(self, host: str) -> Path:
        return Path(self.inventory.folder(self.inventory.host(host)))

    def fab(self, *arguments: str, code: int = 0) -> subprocess.CompletedProcess[str]:
        """Run `fab`; the test fails unless it exits with `code`."""
        command = self.command(*arguments)
        if (self.checkout, self.program) == (CHECKOUT, (str(FAB),)):
            done = forked.run(command, CHECKOUT, FAB_SECONDS)
        else:
            done = subprocess.run(
                command,
                cwd=self.checkout,
                capture_output=True,
                text=True,
                timeout=FAB_SECONDS,
                stdin=subprocess.DEVNULL,
                check=False,
            )
        assert done.returncode == code, f"{done.args}\n{done.stdout}\n{done.stderr}"
        return done

    def command(self, *arguments: str) -> list[str]:
        return [*self.program, *arguments, "--inventory", str(self.path)]

    def json(self, *arguments: str, code: int = 0) -> dict[str, Any]:
        return dict(json.loads(self.fab(*arguments, "--json", code=code).stdout))

    def edit(self, change: Callable[[dict[str, Any]], None]) -> None:
        """Change the inventory file."""
        document = toml.loads(self.path.read_text())
        change(document)
        self.path.write_text(toml.dumps(document))

    def hold(self, host: str, point: str) -> AbstractContextManager[Hold]:
        """Pause every process on ``host`` that reaches a hold point, until the block ends."""
        return hold(self.folder(host), point)

    def programs(self, host: str) -> dict[str, int]:
        """Process ids by program name, as supervisord on the host has them."""
        try:
            infos = supervisord.programs(str(self.folder(host)))
        except OSError:
            return {}
        return {supervisord.full_name(i): i["pid"] for i in infos if i["statename"] == "RUNNING"}

    def all_run(self, host: str) -> bool:
        """Whether every program that the host should have runs."""
        inventory = self.inventory
        return set(self.programs(host)) == set(program_names(inventory, inventory.host(host)))


def unique_name() -> str:
    """Begins with the run's name, by which scripts/test removes what a killed run left."""
    return f"{os.environ.get('FAULTLINE_TESTS', 't')}{secrets.token_hex(3)}"


def write_inventory(path: Path, document: dict[str, Any]) -> TestCluster:
    # `fab` runs in the checkout, which is not to fill with the tests' runs.
    runs = {"folder": str(path.with_suffix(".runs"))}
    path.write_text(toml.dumps({"runs": runs, **document}))
    return TestCluster(path)


@contextmanager
def netns_cluster(folder: Path, hosts: int = 3, **tables: dict[str, Any]) -> Iterator[TestCluster]:
    """A netns cluster of hosts h1, h2, ...: written down, not provisioned; destroyed after."""
    require_root()
    name = unique_name()
    document: dict[str, Any] = {"cluster": {"name": name, "connection": "netns"}, **tables}
    document["hosts"] = [{"name": f"h{n}", "address": f"198.18.0.{n}"} for n in range(1, hosts + 1)]
    cluster = write_inventory(folder / f"{name}.toml", document)
    try:
        yield cluster
    finally:
        cluster.fab("destroy", "--yes")


@contextmanager
def ssh_cluster(
    folder: Path, hosts: int = 3, disk: Path | None = None, **tables: Any
) -> Iterator[TestCluster]:
    """An SSH cluster: an sshd in each namespace of a network made for it; not provisioned.

    `folder` gets login, host_h1, ... (keys), known_hosts, and the inventory. If `disk` is given,
    h1 sees `disk`/h1 in its place, and so on.
    """
    require_root()
    network = unique_name()
    addresses = {f"h{n}": f"198.18.0.{n}" for n in range(1, hosts + 1)}
    wires = write_inventory(
        folder / "network.toml",
        {
            "cluster": {"name": network, "connection": "netns"},
            "hosts": [{"name": n, "address": a} for n, a in addresses.items()],
        },
    ).inventory
    (folder / "relay.py").write_text(RELAY)
    proxy = (
        f"nsenter --net=/run/netns/{wires.switch_namespace} {sys.executable} -I -S"
        f" {folder}/relay.py %h %p"
    )
    for key in ("login", *(f"host_{name}" for name in addresses)):
        subprocess.run(
            ["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / key], check=True
        )
    known = (f"{a} {(folder / f'host_{n}.pub').read_text()}" for n, a in addresses.items())
    (folder / "known_hosts").write_text("".join(known))
    document = {
        "cluster": {"name": unique_name(), "connection": "ssh", "known_hosts": "known_hosts"},
        **tables,
        "hosts": [
            {"name": n, "address": a, "identity_file": "login", "proxy_command": proxy}
            for n, a in addresses.items()
        ],
    }
    try:
        namespaces.create(wires, wires.hosts)
        for host in wires.hosts:
            start_sshd(wires, host.name, folder, disk)
        cluster = write_inventory(folder / "ssh.toml", document)
        try:
            yield cluster
        finally:
            cluster.fab("destroy", "--yes")
    finally:
        namespaces.remove(wires)


def start_sshd(wires: Inventory, host: str, folder: Path, disk: Path | None = None) -> None:
    """An sshd inside a namespace. It needs /run/sshd, and its absolute path to re-execute."""
    Path("/run/sshd").mkdir(mode=0o755, exist_ok=True)
    config = folder / f"sshd_{host}.conf"
    config.write_text(SSHD.format(keys=folder, host=host))
    enter = f"--net=/run/netns/{wires.namespace(wires.host(host))}"
    log = folder / f"sshd_{host}.log"
    prefix = ["nsenter", enter]
    if disk:
        (disk / host).mkdir(mode=0o755)
        mount = f'mount --bind {disk}/{host} {disk} && exec "$@"'
        prefix += ["unshare", "--mount", "--propagation=slave", "sh", "-c", mount, "sh"]
    subprocess.run([*prefix, "/usr/sbin/sshd", "-f", config, "-E", log], check=True)
    poll((folder / f"{host}.pid").exists)


def poll(condition: Callable[[], object], seconds: float = SECONDS) -> None:
    """Wait until the condition holds; the test fails when it does not in time."""
    asked = time.monotonic()
    deadline = asked + seconds
    while not condition():
        now = time.monotonic()
        assert now < deadline, f"Timed out after {seconds:g} s waiting for: {awaited(condition)}"
        # Asking takes the processor from what is waited for: a quarter of the time at most.
        time.sleep(max(0.05, 3 * (now - asked)))
        asked = time.monotonic()


def awaited(condition: Callable[[], object]) -> str:
    """The lines in which the condition is written: a lambda's own name tells nothing."""
    try:
        return " ".join(inspect.getsource(condition).split())
    except (OSError, TypeError):
        return str(condition)
