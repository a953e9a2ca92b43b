"""Make long-disconnected replicas eligible for failover again.

Sentinel will not promote a replica that had been disconnected for more than ten times
``down-after-milliseconds`` when the primary died, because the primary might come back with newer
data. If the primary is gone for good or has lost its data, failover would never happen.

A Sentinel runs this program when it finds no eligible replica. After giving the primary time to
come back, the program points each disconnected replica at the same primary again. That resets the
replica's link downtime but keeps its replication offset, so the next failover attempt promotes the
replica with the most data.
"""

from __future__ import annotations

import shlex
import sys
from pathlib import Path
from typing import Any

import redis

from wc.backends.redis.start import say
from wc.backends.sentinel import sentinels
from wc.backends.sentinel.sentinels import Login, Setup
from wc.core import host_program
from wc.core.config import ReplicaAddress

#: The event that Sentinel emits when it finds no eligible replica.
NO_CANDIDATE_EVENT = "-failover-abort-no-good-slave"
#: How long to wait for the primary to come back, in multiples of ``down_after``.
GRACE_FACTOR = 5.0


def script(config: Path) -> str:
    """Return the script that Sentinel uses to run this module when it cannot promote a replica."""
    isolated = ["-I"] if sys.flags.isolated else []
    command = [sys.executable, *isolated, "-m", __name__, "--config", str(config.absolute())]
    return f'#!/bin/sh\n[ "$1" != {NO_CANDIDATE_EVENT} ] || exec {shlex.join(command)}\n'


def readmit(setup: Setup, login: Login) -> None:
    """Make disconnected replicas eligible for failover if the primary has been down too long."""
    states = sentinels.states(setup.sentinels, setup.service, login)
    away = max((int(state.get("s-down-time", 0)) for state in states.values()), default=0) / 1000
    if away < (patience := GRACE_FACTOR * setup.down_after):
        say(f"no replica is eligible for failover, giving the primary {patience:g} s to come back")
        return
    for server in setup.servers:
        if _reset_link(server, login):
            say(f"{server.name} is eligible for failover again (primary down for {away:.0f} s)")


def _reset_link(server: ReplicaAddress, login: Login) -> bool:
    """Reset a disconnected replica's link to its primary. Return True if the link was reset."""
    with login.client(server) as client:
        try:
            info: Any = client.info("replication")
            if info.get("master_link_status") != "down":
                return False
            # Use a transaction so that no writes are accepted in between.
            pipe: Any = client.pipeline()
            pipe.execute_command("SLAVEOF", "NO", "ONE")
            pipe.execute_command("SLAVEOF", info["master_host"], info["master_port"])
            pipe.execute()
        except (redis.RedisError, OSError):
            return False
    return True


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
