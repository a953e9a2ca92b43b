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


Place = ConnectionDetails  # the name in earlier releases


def connect(inventory: Inventory, target: Host, listener: Listener) -> Result[ConnectionDetails]:
    """Return the details for a read-only connection to a host's Redis.

    Raises HostError if the password file or the socket is missing on the host.
    """
    folder = inventory.folder(target)
    socket, password_file = f"{folder}/redis/reader.sock", secret_path(folder, USER)
    with ReplicaReader(inventory) as cluster:
        for test, path in (("-s", password_file), ("-S", socket)):
            command = f"test {test} {shlex.quote(path)}"
            if cluster.connector(target).run(command, check=False).exit_code != 0:
                raise HostError(target.name, f"{path} is missing. Run `fab provision`.")
        place: ConnectionDetails = {
            "host": target.name,
            "socket": socket,
            "address": target.address,
            "port": inventory.redis.port,
            "user": USER,
            "password_file": password_file,
            "enter": _enter(inventory, target),
            "tls": _tls_files(cluster, target, f"{folder}/etc/wc.json"),
        }
        job = None
        if listener.is_person:
            with suppress(HostError):
                job = job_lookup.find(cluster)
    shell = ""
    if not capabilities(inventory).is_local:
        shell = place["enter"] + ("" if ssh_config.target(target).user == "root" else " sudo -s")
    return Result(place, [Verbatim(explain(place, job.name if job else "JOB", shell))])


def _tls_files(cluster: JobHosts, host: Host, config: str) -> dict[str, str] | None:
    """Read the TLS paths from the host, whose settings may be older than the inventory's."""
    try:
        files: dict[str, str] | None = json.loads(cluster.connector(host).get(config)).get("tls")
    except (CommandFailed, ValueError):
        raise HostError(host.name, f"Cannot read {config}. Run `fab provision`.") from None
    return files


def _enter(inventory: Inventory, host: Host) -> str:
    if capabilities(inventory).has_namespace:
        return f"nsenter --net=/run/netns/{inventory.namespace(host)}"
    if capabilities(inventory).is_local:
        return "env"
    return ssh_config.login_command(host, inventory.cluster.known_hosts, "-t")


def explain(place: ConnectionDetails, job: str, shell: str) -> str:
    """Return connection instructions for redis-cli and Python, using ``job`` as the example.

    For a remote host, ``shell`` is the command that opens a root shell there. The examples load the
    password from a file, so it is never printed. They connect through the Unix socket, because the
    host's IP address could belong to a different machine outside the network namespace.
    """
    first = f"    {shell}\n" if shell else ""
    tls = _explain_tls(place)
    return f"""\
Redis on {place["host"]}: {place["socket"]}
Only root and the user who created the hosts can open this socket.
The Redis user "{USER}" has read-only access.

{first}    export REDISCLI_AUTH=$(cat {place["password_file"]})
    redis-cli -s {place["socket"]} --user {USER} hkeys wc:jobs
    redis-cli -s {place["socket"]} --user {USER} \\
        zrevrange '{{{job}}}:counts' 0 9 withscores

Or from Python, in the same shell (requires the redis package):

    import os, redis
    r = redis.Redis(unix_socket_path="{place["socket"]}", username="{USER}",
                    password=os.environ["REDISCLI_AUTH"], decode_responses=True)
    print(r.zscore("{{{job}}}:counts", "the"), r.hgetall("{{{job}}}:extent")){tls}"""


def _explain_tls(place: ConnectionDetails) -> str:
    if not (files := place["tls"]):
        return ""
    return f"""

Port {place["port"]} requires TLS and a client certificate, such as this host's:
  --tls --cacert {files["ca"]}
  --cert {files["certificate"]}
  --key {files["key"]}"""
