"""`fab connect`: show how to read the published counts with any Redis client."""

from __future__ import annotations

import json
import shlex
from contextlib import suppress
from typing import TypedDict

from faultline.cluster.jobs import job_lookup
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline.cluster.wc_client.replica_reader import ReplicaReader
from faultline_common.reporting.result import Listener, Result, Verbatim
from provision.connect import ssh_config
from provision.connect.contract import CommandFailed
from provision.connect.factory import capabilities
from provision.host.layout import secret_path
from provision.inventory.schema import Host, Inventory

#: The Redis user that has read-only access.
USER = "reader"


class ConnectionDetails(TypedDict):
    """The details for a read-only connection to a host's Redis."""

    #: The name of the host.
    host: str
    #: The path of Redis's Unix socket on the host.
    socket: str
    #: The address of the host.
    address: str
    #: Redis's TCP port.
    port: int
    #: The Redis user to log in as, which has read-only access.
    user: str
    #: The path of the file on the host that contains that user's password.
    password_file: str
    #: The prefix to put before a shell command so that it can reach the server, such as an
    #: `nsenter` or `ssh` command.
    enter: str
    #: The paths of the `ca`, `certificate` and `key` files that a client needs to connect to
    #: `address`, or None if the cluster does not use TLS. The socket does not need them.
    tls: dict[str, str] | None


def connect(inventory: Inventory, target: Host, listener: Listener) -> Result[ConnectionDetails]:
    """Return the details for a read-only connection to a host's Redis.

    Raises HostError if the password file or the socket is missing on the host.
    """
    with ReplicaReader(inventory) as cluster:
        details = _connection_details(cluster, target)
        job = _example_job(cluster, listener)

    instructions = explain(details, job, _root_shell(inventory, target, details["enter"]))
    return Result(details, [Verbatim(instructions)])


def _connection_details(cluster: JobHosts, host: Host) -> ConnectionDetails:
    """Collect the details, and check that the files they name exist on the host."""
    inventory = cluster.inventory
    folder = inventory.folder(host)
    socket = f"{folder}/redis/reader.sock"
    password_file = secret_path(folder, USER)
    _require_path(cluster, host, password_file, test_option="-s")  # a file that is not empty
    _require_path(cluster, host, socket, test_option="-S")  # a socket

    return ConnectionDetails(
        host=host.name,
        socket=socket,
        address=host.address,
        port=inventory.redis.port,
        user=USER,
        password_file=password_file,
        enter=_command_prefix(inventory, host),
        tls=_tls_files(cluster, host, f"{folder}/etc/wc.json"),
    )


def _require_path(cluster: JobHosts, host: Host, path: str, test_option: str) -> None:
    """Raise HostError unless the shell's `test` command accepts a path on the host."""
    result = cluster.connector(host).run(f"test {test_option} {shlex.quote(path)}", check=False)
    if result.exit_code != 0:
        raise HostError(host.name, f"{path} is missing. Run `fab provision`.")


def _tls_files(cluster: JobHosts, host: Host, config: str) -> dict[str, str] | None:
    """Read the TLS paths from the host, whose settings may be older than the inventory's."""
    try:
        files: dict[str, str] | None = json.loads(cluster.connector(host).get(config)).get("tls")
    except CommandFailed, ValueError:
        raise HostError(host.name, f"Cannot read {config}. Run `fab provision`.") from None
    return files


def _command_prefix(inventory: Inventory, host: Host) -> str:
    """Return the prefix that lets a shell command reach a host's Redis."""
    if capabilities(inventory).has_namespace:
        return f"nsenter --net=/run/netns/{inventory.namespace(host)}"
    if capabilities(inventory).is_local:
        return "env"
    return ssh_config.login_command(host, inventory.cluster.known_hosts, "-t")


def _root_shell(inventory: Inventory, host: Host, login_command: str) -> str:
    """Return the command that opens a root shell on a remote host, or "" for a local host."""
    if capabilities(inventory).is_local:
        return ""
    if ssh_config.target(host).user == "root":
        return login_command
    return f"{login_command} sudo -s"


def _example_job(cluster: JobHosts, listener: Listener) -> str:
    """Return the latest job's name, or a placeholder if it is unknown or nobody would read it."""
    if listener.is_person:
        with suppress(HostError):
            if spec := job_lookup.find(cluster):
                return spec.name
    return "JOB"


def explain(details: ConnectionDetails, job: str, shell: str) -> str:
    """Return connection instructions for redis-cli and Python, using ``job`` as the example.

    For a remote host, ``shell`` is the command that opens a root shell there. The examples load the
    password from a file, so it is never printed. They connect through the Unix socket, because the
    host's IP address could belong to a different machine outside the network namespace.
    """
    login_line = f"    {shell}\n" if shell else ""
    tls = _explain_tls(details)
    return f"""\
Redis on {details["host"]}: {details["socket"]}
Only root and the user who created the hosts can open this socket.
The Redis user "{USER}" has read-only access.

{login_line}    export REDISCLI_AUTH=$(cat {details["password_file"]})
    redis-cli -s {details["socket"]} --user {USER} hkeys wc:jobs
    redis-cli -s {details["socket"]} --user {USER} \\
        zrevrange '{{{job}}}:counts' 0 9 withscores

Or from Python, in the same shell (requires the redis package):

    import os, redis
    r = redis.Redis(unix_socket_path="{details["socket"]}", username="{USER}",
                    password=os.environ["REDISCLI_AUTH"], decode_responses=True)
    print(r.zscore("{{{job}}}:counts", "the"), r.hgetall("{{{job}}}:extent")){tls}"""


def _explain_tls(details: ConnectionDetails) -> str:
    """Return a paragraph about the TLS options, or "" if the cluster does not use TLS."""
    files = details["tls"]
    if not files:
        return ""

    return f"""

Port {details["port"]} requires TLS and a client certificate, such as this host's:
  --tls --cacert {files["ca"]}
  --cert {files["certificate"]}
  --key {files["key"]}"""
