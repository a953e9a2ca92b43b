"""Compare how long faultline, Ansible and pyinfra take to provision a user's own server.

The server is a Redis cache whose configuration comes from a template. Each tool checks that the
package is installed, and restarts the server on one host at a time if its configuration changes.
"""

from __future__ import annotations

import json
import shutil
import subprocess
from pathlib import Path

import toml

from bench.sections import provisioning
from bench.sections.provisioning import HOSTS, Step, System
from bench.suite.cases import Table
from bench.suite.plan import Plan
from bench.suite.ssh_hosts import SshHosts
from bench.suite.systems import PEERS, RunResult
from provision.inventory.inventory_file import load

PACKAGE = "redis-server"
TEMPLATE = "cache.conf.j2"
PORT = "7000"
DPKG_STATUS = "/var/lib/dpkg/status"
PROGRAM = {
    "name": "cache",
    "packages": [PACKAGE],
    "templates": [TEMPLATE],
    "command": "redis-server cache.conf",
    "ready": f"run:redis-cli -p {PORT} -e ping",
}
STEPS = (
    Step("first run", value=64_000_000),
    Step("nothing to change", value=64_000_000, goal=2),
    Step("one variable changed", value=128_000_000, goal=2),
)


def server(plan: Plan) -> list[Table]:
    # The hosts share /usr with this machine, so no tool must ever have to install the package.
    query = ["dpkg-query", "--show", "--showformat=${db:Status-Status}", PACKAGE]
    if subprocess.run(query, capture_output=True, text=True, check=False).stdout != "installed":
        raise RuntimeError(f"The server section needs Debian's {PACKAGE} package. Install it.")

    systems = [*provisioning.checkouts(plan), *provisioning.peers(plan, _run_pyinfra, _run_ansible)]
    tables = provisioning.measure(plan, HOSTS, systems, STEPS, _run_step)
    provisioning.add_goals(plan, "server", STEPS, tables)
    return tables


def _run_step(system: System, hosts: SshHosts, step: Step) -> RunResult:
    """Time a step, and check that it restarted the servers only if the variable changed."""
    if step == STEPS[0]:
        _copy_package_list(hosts)
    _write_inventories(hosts, step)
    addresses = [host["address"] for host in hosts.base_inventory()["hosts"]]
    before = {address: _info(hosts, address) for address in addresses}
    result = system.provision(hosts, step)
    if result.error:
        return result

    for address, old in before.items():
        new = _info(hosts, address)
        if new.get("maxmemory") != str(step.value):
            return RunResult(error=f"{address} has no server with maxmemory {step.value}.")
        if old.get("maxmemory") == new["maxmemory"] and old["run_id"] != new["run_id"]:
            return RunResult(error=f"The server on {address} restarted although nothing changed.")
    return result


def _copy_package_list(hosts: SshHosts) -> None:
    """Tell dpkg on each host about this machine's packages, because /var/lib starts empty."""
    for host in load(hosts.inventory_file).hosts:
        status = hosts.path(host, DPKG_STATUS)
        status.parent.mkdir()
        shutil.copyfile(DPKG_STATUS, status)


def _write_inventories(hosts: SshHosts, step: Step) -> None:
    """Write faultline's inventory, and the one that both peers read."""
    variables = {"maxmemory": step.value}
    document = hosts.base_inventory() | {"vars": variables, "programs": [PROGRAM]}
    document["cluster"]["counting"] = False
    hosts.inventory_file.write_text(toml.dumps(document))
    shutil.copy(PEERS / TEMPLATE, hosts.folder)

    shared = variables | {"login_key": str(hosts.login_key), "known_hosts": str(hosts.known_hosts)}
    states = {host["name"]: shared | {"address": host["address"]} for host in document["hosts"]}
    _peer_inventory(hosts).write_text(json.dumps({"all": {"hosts": states}}))


def _peer_inventory(hosts: SshHosts) -> Path:
    return hosts.folder / "hosts.json"


def _run_pyinfra(hosts: SshHosts, _step: Step) -> RunResult:
    return provisioning.time_pyinfra(hosts, _peer_inventory(hosts), "pyinfra_server.py")


def _run_ansible(hosts: SshHosts, _step: Step) -> RunResult:
    return provisioning.time_ansible(hosts, _peer_inventory(hosts), "ansible_server.yml")


def _info(hosts: SshHosts, address: str) -> dict[str, str]:
    """Return the fields of a server's INFO reply, which are empty if it is not running."""
    command = hosts.on_network("redis-cli", "-h", address, "-p", PORT, "info")
    reply = subprocess.run(command, capture_output=True, text=True, check=False).stdout
    return dict(line.split(":", 1) for line in reply.splitlines() if ":" in line)
