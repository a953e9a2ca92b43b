"""Blank SSH hosts on this machine, for the provisioning benchmark.

Each host is an sshd with its own network, processes, users, /run and /var/lib, so it has to be set
up as fully as a separate machine. The hosts share this machine's other files, such as its Debian
packages.
"""

from __future__ import annotations

import secrets
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import toml

from bench.harness import REPOSITORY
from faultline_common.waiting import attempts
from provision.connect.local_connectors import NAMESPACES
from provision.host import namespaces
from provision.inventory.inventory_file import load
from provision.inventory.schema import Host, Inventory

SSHD = "/usr/sbin/sshd"
START_SECONDS = 30
POLL_SECONDS = 0.02
SSHD_CONFIG = """
HostKey {folder}/host_key
AuthorizedKeysFile {folder}/login_key.pub
PidFile /run/sshd.pid
StrictModes no
UsePAM no
PasswordAuthentication no
Subsystem sftp internal-sftp
# Every client supports this key exchange, so none of them pays for a slower one.
KexAlgorithms curve25519-sha256@libssh.org
# Otherwise, bash would read root's .bashrc for every command.
SetEnv SHLVL=1
"""
#: Starts a host in new namespaces. The arguments are its disk and the configuration of sshd. The
#: empty /run also hides systemd, which would start the host's programs outside its namespaces.
BOOT = f"""
set -e
mount --bind "$1" /var/lib
mount -t tmpfs -o mode=755 tmpfs /run
mkdir -m 755 /run/sshd /run/lock /run/etc /run/etc-work
mount -t overlay -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/etc-work overlay /etc
exec {SSHD} -D -e -f "$2"
"""


class SshHosts:
    """The keys and inventory for some hosts. The hosts themselves exist only inside `running`."""

    def __init__(self, folder: Path, number: int) -> None:
        self.folder = folder
        self.inventory_file = folder / "inventory.toml"
        self.login_key = folder / "login_key"
        self.known_hosts = folder / "known_hosts"
        self._name = f"b{secrets.token_hex(4)}"
        self._addresses = {f"h{n}": f"198.18.0.{n}" for n in range(1, number + 1)}
        self._pids: dict[str, int] = {}
        self._write_ssh_files()

    def write_inventory(self, per_host: int) -> Inventory:
        """Write the inventory, with ``per_host`` workers and otherwise the default settings."""
        document = self.base_inventory()
        document["workers"] = {"per_host": per_host}
        document["job"] = {"shared_files": True}  # every host sees the corpus on this machine
        self.inventory_file.write_text(toml.dumps(document))
        return load(self.inventory_file)

    def base_inventory(self) -> dict[str, Any]:
        """Return the tables that every inventory for these hosts needs."""
        return {
            "cluster": {"name": self._name, "connection": "ssh", "known_hosts": "known_hosts"},
            "ssh": {"identity_file": self.login_key.name},
            "runs": {"folder": str(self.folder / "runs")},
            "hosts": [{"name": name, "address": ip} for name, ip in self._addresses.items()],
        }

    @contextmanager
    def running(self) -> Iterator[None]:
        """Start blank hosts, and remove them afterwards with everything that they contain."""
        inventory = self.write_inventory(per_host=1)
        with ExitStack() as cleanup:
            for host in inventory.hosts:
                cleanup.callback(shutil.rmtree, self.folder / host.name, ignore_errors=True)
                cleanup.callback(_remove_cgroups, f"{self._name}/{host.name}")
            cleanup.callback(namespaces.remove, inventory)
            namespaces.create(inventory, inventory.hosts)
            for host in inventory.hosts:
                cleanup.enter_context(self._booted(host, inventory.namespace(host)))
            yield

    def on_network(self, *command: str) -> list[str]:
        """Return a command line that runs ``command`` where it can reach the hosts."""
        return _in_namespace(load(self.inventory_file).switch_namespace, *command)

    def path(self, host: Host, path: str) -> Path:
        """Return the path at which this process can open one of a running host's files."""
        return Path(f"/proc/{self._pids[host.name]}/root{path}")

    @contextmanager
    def _booted(self, host: Host, namespace: str) -> Iterator[None]:
        disk = self.folder / host.name
        disk.mkdir()
        disk.chmod(0o755)
        unshare = ["unshare", "--mount", "--pid", "--mount-proc", "--kill-child"]
        boot = ["sh", "-c", BOOT, "sh", str(disk), str(self.folder / "sshd_config")]
        log = self.folder / f"{host.name}.log"
        with log.open("w") as output:
            process = subprocess.Popen(_in_namespace(namespace, *unshare, *boot), stderr=output)
        try:
            self._pids[host.name] = process.pid
            _await_sshd(process, log)
            yield
        finally:
            process.kill()
            process.wait()

    def _write_ssh_files(self) -> None:
        host_key = self.folder / "host_key"
        for key in (self.login_key, host_key):
            subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
        public_key = host_key.with_suffix(".pub").read_text()
        lines = [f"{address} {public_key}" for address in self._addresses.values()]
        self.known_hosts.write_text("".join(lines))
        (self.folder / "sshd_config").write_text(SSHD_CONFIG.format(folder=self.folder))


@contextmanager
def ssh_hosts(number: int) -> Iterator[SshHosts]:
    """Yield ``number`` hosts that are not running yet, with their files in a private directory."""
    if not Path(SSHD).exists():
        raise RuntimeError(f"{SSHD} is missing. Install openssh-server.")

    with tempfile.TemporaryDirectory(prefix="faultline-bench-", dir="/var/tmp") as folder:
        yield SshHosts(Path(folder), number)


def _in_namespace(namespace: str, *command: str) -> list[str]:
    return ["nsenter", f"--net={NAMESPACES / namespace}", *command]


def _await_sshd(process: subprocess.Popen[bytes], log: Path) -> None:
    for _ in attempts(START_SECONDS, POLL_SECONDS):
        if "Server listening on 0.0.0.0" in log.read_text():
            return
        if process.poll() is not None:
            break
    raise RuntimeError(f"An SSH host did not start. Its output was: {log.read_text().strip()}")


def _remove_cgroups(group: str) -> None:
    command = [sys.executable, "-m", "cgroups", "remove", group]
    subprocess.run(command, cwd=REPOSITORY, stdout=subprocess.DEVNULL, check=True)
