"""Create real clusters for tests, in network namespaces or over SSH, and destroy them afterwards.

Each cluster has a unique name and a separate network, so all of them can use the same addresses.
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
from dataclasses import dataclass, replace
from functools import cached_property, lru_cache
from pathlib import Path
from typing import Any

import toml

import faultline
from provision import own_namespaces
from provision.agent.programs import supervisord
from provision.connect.contract import Connector
from provision.connect.factory import connect
from provision.connect.placement import placed
from provision.host import namespaces
from provision.host.layout import program_names
from provision.inventory.inventory_file import load
from provision.inventory.schema import Inventory
from tests.runner.machine import require_root
from tests.support import forked
from tests.support.environments import preinstall
from tests.support.holding import Hold, hold

CHECKOUT = Path(__file__).resolve().parents[2]
FAB = Path(sys.executable).with_name("fab")
#: Timeouts for running a `fab` command and for polling a condition. Both allow for a busy machine.
FAB_SECONDS = 240
SECONDS = 120.0

#: A script for SSH's ProxyCommand. It runs in the switch's namespace, which can reach the hosts.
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
# the default post-quantum key exchange costs more CPU time than most commands
KexAlgorithms curve25519-sha256
# bash would otherwise read root's .bashrc at every command
Match User root
    SetEnv SHLVL=1
"""


@lru_cache  # the inventory is read on every call to `folder()`, thousands of times in all
def _load(path: Path, _written: int) -> Inventory:
    return placed(load(path))


@dataclass
class TestCluster:
    """An inventory file, with helpers for running commands on its cluster and inspecting it."""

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

    @cached_property
    def api(self) -> faultline.Cluster:
        """A `Cluster` that keeps its agents running for as long as this object exists."""
        return faultline.Cluster(self.path)

    def connector(self, host: str) -> Connector:
        return connect(self.inventory, self.inventory.host(host))

    def folder(self, host: str) -> Path:
        """Return a host's directory, at a path that this process can open."""
        path = Path(self.inventory.folder(self.inventory.host(host)))
        if os.geteuid() != 0 and self.inventory.cluster.connection == "netns":
            # Without root, the hosts' /var/lib is a directory that belongs to the user.
            return own_namespaces.folder() / path.relative_to("/var")
        return path

    def fab(
        self, *arguments: str, code: int | tuple[int, ...] = 0
    ) -> subprocess.CompletedProcess[str]:
        """Run `fab`, and fail the test unless it exits with ``code``, or with one of several."""
        command = self.command(*arguments)
        if (self.checkout, self.program) == (CHECKOUT, (str(FAB),)):
            if arguments == ("provision",) and self.inventory.cluster.connection != "ssh":
                preinstall(self.inventory)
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
        codes = (code,) if isinstance(code, int) else code
        assert done.returncode in codes, f"{done.args}\n{done.stdout}\n{done.stderr}"
        return done

    def command(self, *arguments: str) -> list[str]:
        return [*self.program, *arguments, "--inventory", str(self.path)]

    def json(self, *arguments: str, code: int = 0) -> dict[str, Any]:
        return dict(json.loads(self.fab(*arguments, "--json", code=code).stdout))

    def call(self, *arguments: str, code: int | tuple[int, ...] = 0) -> dict[str, Any]:
        """Return a command's result like `json` does, but use the much faster Python API."""
        codes = (code,) if isinstance(code, int) else code
        return faultline.Cluster(self.path).run(*arguments, codes=codes)

    def error(self, *arguments: str) -> str:
        """Run a command that must fail with exit code 2, and return its error message."""
        return self.call(*arguments, code=2)["error"]["message"]

    def edit(self, change: Callable[[dict[str, Any]], None]) -> None:
        """Change the inventory file."""
        document = toml.loads(self.path.read_text())
        change(document)
        self.path.write_text(toml.dumps(document))

    def edited_copy(self, change: Callable[[dict[str, Any]], None]) -> TestCluster:
        """Return a TestCluster that controls the same hosts with an edited inventory copy."""
        copy = replace(self, path=self.path.with_name(f"copy-{secrets.token_hex(4)}.toml"))
        copy.path.write_text(self.path.read_text())
        copy.edit(change)
        return copy

    def hold(self, host: str, point: str) -> AbstractContextManager[Hold]:
        """Pause every process on ``host`` that reaches a hold point, until the block ends."""
        return hold(self.folder(host), point)

    def programs(self, host: str) -> dict[str, int]:
        """Return the PID of each program that the host's supervisord reports as running."""
        try:
            infos = supervisord.programs(str(self.folder(host)))
        except OSError:
            return {}
        return {supervisord.full_name(i): i["pid"] for i in infos if i["statename"] == "RUNNING"}

    def all_run(self, host: str) -> bool:
        """Return True if all of the host's programs are running."""
        inventory = self.inventory
        return set(self.programs(host)) == set(program_names(inventory, inventory.host(host)))


def unique_name() -> str:
    """Return a new cluster name. scripts/test uses its prefix to clean up after a killed run."""
    return f"{os.environ.get('FAULTLINE_TESTS', 't')}{secrets.token_hex(3)}"


def write_inventory(path: Path, document: dict[str, Any]) -> TestCluster:
    # Keep the recorded runs out of the checkout, which is the working directory of `fab`.
    runs = {"folder": str(path.with_suffix(".runs"))}
    path.write_text(toml.dumps({"runs": runs, **document}))
    return TestCluster(path)


@contextmanager
def netns_cluster(folder: Path, hosts: int = 3, **tables: dict[str, Any]) -> Iterator[TestCluster]:
    """Yield an unprovisioned netns cluster with hosts h1, h2 and so on, then destroy it."""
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
    """Yield an unprovisioned SSH cluster, whose hosts are namespaces that each run an sshd.

    The inventory, known_hosts and the keys (login, host_h1 and so on) are written to ``folder``.
    If ``disk`` is given, each host sees a different directory at that path: h1 sees ``disk``/h1.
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
    """Start sshd in a host's namespace. sshd requires /run/sshd and an absolute path to itself."""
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
    """Wait until ``condition`` returns a true value, and fail the test after ``seconds``."""
    asked = time.monotonic()
    deadline = asked + seconds
    while not condition():
        now = time.monotonic()
        assert now < deadline, f"Timed out after {seconds:g} s waiting for: {awaited(condition)}"
        # Spend at most a quarter of the time polling, to leave the CPU to the cluster.
        time.sleep(max(0.05, 3 * (now - asked)))
        asked = time.monotonic()


def awaited(condition: Callable[[], object]) -> str:
    """Return a condition's source code for error messages, as a lambda has no useful name."""
    try:
        return " ".join(inspect.getsource(condition).split())
    except (OSError, TypeError):
        return str(condition)
