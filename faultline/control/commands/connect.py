"""`fab connect`: how to read the published counts with any Redis client."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from contextlib import suppress

from faultline.control.cluster import Cluster, HostError, require_counting
from faultline.control.jobs import job_start
from provision.connect.factory import abilities
from provision.exit_codes import DONE, UsageError
from provision.host.layout import secret_path
from provision.inventory.model import Host, Inventory
from provision.inventory.units import Typed
from provision.named_inventory import open_inventory
from provision.output import print_json

USER = "reader"


def connect(inventory_path: Typed, *, host: Typed, as_json: bool) -> int:
    """Print how to reach a host's Redis as a reader. Raises UsageError, HostError."""
    inventory = open_inventory(inventory_path)
    require_counting(inventory)
    target = redis_host(inventory, host)
    folder = inventory.folder(target)
    place = {
        "host": target.name,
        "socket": f"{folder}/redis/reader.sock",
        "address": target.address,
        "port": inventory.redis.port,
        "user": USER,
        "password_file": secret_path(folder, USER),
        "enter": _enter(inventory, target),
    }
    with Cluster(inventory) as cluster:
        _check(cluster, target, place)
        if as_json:
            print_json(place)
            return DONE
        job = None
        with suppress(HostError):
            job = job_start.find(cluster)
    shell = ""
    if not abilities(inventory).is_local:
        shell = f"{place['enter']}{'' if target.user in ('', 'root') else ' sudo -s'}"
    print(explain(place, job["name"] if job else "JOB", shell))
    return DONE


def _check(cluster: Cluster, host: Host, place: Mapping[str, object]) -> None:
    """Raise HostError if the host lacks the password or the socket."""
    for test, path in (("-s", place["password_file"]), ("-S", place["socket"])):
        command = f"test {test} {shlex.quote(str(path))}"
        if cluster.connector(host).run(command, check=False).exit_code != 0:
            raise HostError(host.name, f"{path} is not there (run: fab provision)")


def redis_host(inventory: Inventory, typed: Typed) -> Host:
    """Return the named host, or the first with a Redis. Raises UsageError if it has no Redis."""
    replicas = {host.name: host for host in inventory.redis_hosts}
    name = typed or next(iter(replicas))
    if name not in replicas:
        raise UsageError(f"--host {name!r}: allowed are hosts with Redis: {', '.join(replicas)}")
    return replicas[name]


def _enter(inventory: Inventory, host: Host) -> str:
    """Return a command that runs another, or a shell, where the host's Redis is reachable."""
    if abilities(inventory).has_namespace:
        return f"nsenter --net=/run/netns/{inventory.namespace(host)}"
    if abilities(inventory).is_local:
        return "env"
    address = host.ssh_address or host.address
    return f"ssh -t -p {host.port} {host.user}@{address}"


def explain(place: Mapping[str, object], job: str, shell: str) -> str:
    """Return instructions for redis-cli and Python, with a job as example.

    ``shell``: a command that opens a root shell on the host, if that is another machine. The
    password stays in its file: `$(...)` reads it into the shell's environment, where redis-cli
    finds it. It goes to the socket, because the address of a network namespace leads to another
    machine if a program outside uses it.
    """
    first = f"    {shell}\n" if shell else ""
    return f"""\
Redis of {place["host"]}: {place["socket"]}
Only root, or the user who made the hosts, can open this socket.
The user {USER} may read, and do nothing else.

{first}    export REDISCLI_AUTH=$(cat {place["password_file"]})
    redis-cli -s {place["socket"]} --user {USER} hkeys wc:jobs
    redis-cli -s {place["socket"]} --user {USER} \\
        zrevrange '{{{job}}}:counts' 0 9 withscores

From Python, in the same shell, with the package redis:

    import os, redis
    r = redis.Redis(unix_socket_path="{place["socket"]}", username="{USER}",
                    password=os.environ["REDISCLI_AUTH"], decode_responses=True)
    print(r.zscore("{{{job}}}:counts", "the"), r.hgetall("{{{job}}}:extent"))"""
