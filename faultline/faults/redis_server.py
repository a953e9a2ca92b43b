"""kill-redis and wipe-redis: faults of a host's Redis."""

from __future__ import annotations

import json

from faultline.faults.registry import FaultCommands, fault
from faultline.faults.signals import kill
from faultline.faults.targets import Target
from provision.connect.contract import ConnectorError, run_as
from provision.connect.hosts import Hosts
from provision.exit_codes import UsageError
from provision.host import server_commands
from provision.inventory.model import Host, Inventory

#: Time limit for a wiped Redis to answer and to load its functions, seconds.
READY_SECONDS = 30


@fault("kill-redis", needs="a running Redis", ends="fab kill-redis --off")
def kill_redis(target: Target, every: float = 0.0) -> FaultCommands:
    frequency = f" every {every:g} s" if every else ""
    return kill(target, f"killed by SIGKILL{frequency}", every)


# It is over at once. If it is interrupted, its end kills the stopped Redis.
@fault("wipe-redis", needs="a running Redis")
def wipe_redis(target: Target) -> FaultCommands:
    """Stop Redis and its process that may write a checkpoint, delete the files, then kill both.

    So neither writes another file, and the next Redis finds none. Redis' user deletes the files: it
    could have put a link among them.
    """
    signal = target.tool("faults.host", "signal")
    user, files = target.inventory.redis_user, f"{target.folder}/redis"
    return FaultCommands(
        text="killed by SIGKILL, its files deleted",
        before=target.process,
        apply=(
            f"{signal} STOP $FAULT_BEFORE || exit 1; group=${{FAULT_BEFORE% *}};"
            ' kill -s STOP -- "-$group";'
            f" {run_as(user)}find {files} -mindepth 1 -delete; code=$?;"
            ' kill -s KILL -- "-$group"; exit $code'
        ),
        heal=f"{signal} KILL $FAULT_BEFORE || :",
    )


def load_functions(target: Target) -> str:
    """Return a command that waits until Redis answers, and loads the functions that it has lost."""
    config = f"{target.folder}/etc/wc.json"
    wait = str(READY_SECONDS)
    program = server_commands.admin(target.inventory)
    return target.tool(program, "load", "--config", config, "--wait", wait)


def primary(inventory: Inventory, hosts: Hosts) -> Host:
    """Return the host of the current primary or Raft leader, as the first host to answer names it.

    Raises UsageError if the replication has none, ConnectorError if no host knows it.
    """
    if inventory.redis.replication not in ("wait", "raft"):
        raise UsageError('--primary: allowed with replication = "wait" or "raft" only, in [redis]')
    last_error: Exception | None = None
    for host in inventory.hosts:
        server = Target(inventory, host, "redis")
        config = f"{server.folder}/etc/wc.json"
        command = server.tool("wc.cli.redis_admin", "primary", "--config", config)
        try:
            answer = json.loads(hosts.connector(host).run(command).stdout)
        except ConnectorError as error:
            last_error = error
            continue
        return inventory.host(answer["primary"])
    assert last_error is not None  # there are hosts  # noqa: S101
    raise last_error


def recovery_source(target: Target) -> str:
    """Return a sentence that names the source from which a wiped Redis gets its data back."""
    if server_commands.is_raft(target.inventory):
        return "It joins the other nodes again, which send it their data"
    peers = [host.name for host in target.inventory.replicas if host != target.host]
    servers = [host.name for host in target.inventory.redis_hosts if host != target.host]
    if target.inventory.redis.replication == "wait":
        return f"{' and '.join(servers)} have it too; one of them is the primary, which sends it"
    if target.host in target.inventory.replicas and peers:
        return (
            f"{' and '.join(peers)} send their copy; splits that only it had are counted again. "
            "A job with manual repair waits for fab read-repair"
        )
    return "No other replica has it: all is counted again, if the input files are unchanged"
