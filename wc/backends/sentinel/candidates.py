"""Decide which replicas the Sentinels may promote, so that newer data is never discarded.

Sentinel promotes the replica with the highest replication offset. An empty replica has one too, and
a restart resets it, because an append-only file does not store the offset. A replica therefore
starts with `replica-priority 0`, which rules it out, and becomes a candidate once it has caught up
with a primary. Sentinel also rules out a replica that was disconnected long before the primary
died.

That can leave no candidate, and a Sentinel then runs this program. Every commit has reached a
majority of the servers, so if a majority are up and have data, the one that has seen the most
commits has all of them. It is made a candidate. Otherwise, the failover waits for more servers to
return, however long that takes.
"""

from __future__ import annotations

import os
import re
import shlex
import sys
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import redis

from wc.backends.redis import keys
from wc.backends.redis.start import say
from wc.backends.sentinel import sentinels
from wc.backends.sentinel.sentinels import Login, Setup
from wc.host import host_program
from wc.host.config import ReplicaAddress

#: The event that Sentinel emits when it finds no eligible replica.
NO_CANDIDATE_EVENT = "-failover-abort-no-good-slave"
#: Sentinel rules out a replica whose link was down for this many times ``down_after``.
LINK_DOWN_FACTOR = 10
#: Redis's default `replica-priority`, which all candidates have.
PRIORITY = 100
#: How often a new replica checks whether it has caught up, in seconds.
POLL_SECONDS = 0.2

#: The INFO output of each server that has responded.
Infos = Mapping[ReplicaAddress, Mapping[str, Any]]


def script(config: Path) -> str:
    """Return the script that Sentinel uses to run this module when it cannot promote a replica."""
    isolated = ["-I"] if sys.flags.isolated else []
    command = [sys.executable, *isolated, "-m", __name__, "--config", str(config.absolute())]
    return f'#!/bin/sh\n[ "$1" != {NO_CANDIDATE_EVENT} ] || exec {shlex.join(command)}\n'


def survey(servers: tuple[ReplicaAddress, ...], login: Login) -> Infos:
    return {server: info for server in servers if (info := sentinels.server_info(server, login))}


def size(info: Mapping[str, Any]) -> int:
    """Return the number of keys and functions on a server."""
    stored = sum(value["keys"] for name, value in info.items() if re.fullmatch(r"db\d+", name))
    return int(stored + info["number_of_functions"])


def eligible(setup: Setup, infos: Infos, states: Mapping[str, Mapping[str, Any]]) -> list[str]:
    """Return the names of the replicas that the Sentinels, whose ``states`` are given, accept."""
    away = min((int(state.get("s-down-time", 0)) for state in states.values()), default=0) / 1000
    longest = away + LINK_DOWN_FACTOR * setup.down_after
    return [
        server.name
        for server, info in infos.items()
        if info.get("slave_priority") and info.get("master_link_down_since_seconds", 0) < longest
    ]


def nominate(infos: Infos, login: Login) -> None:
    """Make the most up-to-date of these replicas eligible. It must have some data."""
    progress = {}
    with suppress(redis.RedisError, OSError):  # a server has just gone, so decide next time
        for server, info in infos.items():
            with login.client(server) as client:
                commits: Any = client.hget(keys.FENCE, "commits")
            progress[server] = int(commits or 0), size(info)
        best = max(progress, key=lambda server: progress[server])
        if infos[best].get("master_link_status") == "down":
            with login.client(best) as client:
                # Reconnecting resets the link's downtime. The transaction keeps writes out.
                pipe: Any = client.pipeline()
                pipe.config_set("replica-priority", PRIORITY)
                pipe.execute_command("SLAVEOF", "NO", "ONE")
                primary = infos[best]["master_host"], infos[best]["master_port"]
                pipe.execute_command("SLAVEOF", *primary)
                pipe.execute()
            say(f"{best.name} has the most recent data, and is now eligible for failover")


def readmit(setup: Setup, login: Login) -> None:
    """Nominate a replica if none is eligible and a majority of the servers can be compared."""
    infos = survey(setup.servers, login)
    if eligible(setup, infos, sentinels.states(setup.sentinels, setup.service, login)):
        return
    if len(full := [server for server in infos if size(infos[server])]) >= setup.quorum:
        nominate(infos, login)
    else:
        others = ", ".join(server.name for server in setup.servers if server not in full)
        say(f"no replica is eligible for failover, because newer data could be on {others}")


def admit_when_caught_up(setup: Setup, login: Login) -> None:
    """Start a process that makes this host's replica eligible once it has the primary's data.

    Call this just before the current process becomes the Redis server.
    """
    server = os.getpid()
    if child := os.fork():
        os.waitpid(child, 0)
        return
    try:
        if os.fork():  # Redis must not have a child that it does not know about
            return
        while not _admit(setup.own, login):
            os.kill(server, 0)  # raises an exception once Redis has exited
            time.sleep(POLL_SECONDS)
    finally:
        os._exit(0)


def _admit(server: ReplicaAddress, login: Login) -> bool:
    info = sentinels.server_info(server, login)
    is_current = info.get("master_link_status") == "up" or info.get("role") == "master"
    # After copying the primary's data, a replica still has to write it to its own disk.
    if not is_current or info["aof_rewrite_in_progress"] or info["aof_rewrite_scheduled"]:
        return False
    with login.client(server) as client, suppress(redis.RedisError, OSError):
        return bool(client.config_set("replica-priority", PRIORITY))
    return False


def main(argv: list[str] | None = None) -> int:
    parser = host_program.parser(
        "wc.backends.sentinel.candidates", __doc__, "0 success", "--config etc/servers.json"
    )
    arguments, _ = parser.parse_known_args(argv)  # Sentinel appends the event and its details
    try:
        setup = Setup.read(arguments.config)
        readmit(setup, setup.login())
    except (OSError, ValueError) as error:
        print(f"Cannot load {arguments.config}: {error}", file=sys.stderr)
        print("Run `fab provision` to restore the configuration.", file=sys.stderr)
        return 2
    return 0


if __name__ == "__main__":
    sys.exit(main())
