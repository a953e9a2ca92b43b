"""Makes replicas eligible for a failover again that had lost the primary long before it died.

A Sentinel skips a replica whose link had been down for more than ten times
``down-after-milliseconds`` when the primary died: the primary may return with newer data. If the
primary does not return, or has lost its data, no replica would ever be chosen. So a Sentinel that
finds no eligible replica runs this program. The program gives the primary time to return, then sets
the same primary on each such replica again. Redis then resets the time of the lost link, and keeps
the replication offset: at their next try, the Sentinels choose the replica with the most data.
"""

from __future__ import annotations

import shlex
import sys
from pathlib import Path
from typing import Any

import redis

from wc.backends.redis.replica import options
from wc.backends.sentinel import sentinels
from wc.backends.sentinel.setup import USER, Setup, say
from wc.core import host_program
from wc.core.config import ReplicaAddress

#: The event of a Sentinel that has found no eligible replica.
NOBODY = "-failover-abort-no-good-slave"
#: Time for the primary to return with its data, in multiples of ``down_after``.
RETURN = 5.0


def script(config: Path) -> str:
    """Return the shell script that a Sentinel runs with each event. It starts Python for NOBODY."""
    isolated = ["-I"] if sys.flags.isolated else []
    command = [sys.executable, *isolated, "-m", __name__, "--config", str(config.absolute())]
    return f'#!/bin/sh\n[ "$1" != {NOBODY} ] || exec {shlex.join(command)}\n'


def readmit(setup: Setup, secret: str) -> None:
    """Make all replicas without a link to the primary eligible, once it has had time to return."""
    states = sentinels.states(setup.sentinels, setup.service, USER, secret)
    away = max((int(state.get("s-down-time", 0)) for state in states.values()), default=0) / 1000
    if away < (patience := RETURN * setup.down_after):
        say(f"no replica is eligible for failover, giving the primary {patience:g} s to come back")
        return
    for server in setup.servers:
        if _follow_anew(server, secret):
            say(f"{server.name} is eligible for failover again (primary down for {away:.0f} s)")


def _follow_anew(server: ReplicaAddress, secret: str) -> bool:
    """Set the same primary again on a replica without a link. Return True if that was done."""
    connection_options = options(USER, secret, sentinels.ANSWER_SECONDS)
    with redis.Redis(server.host, server.port, **connection_options) as client:
        try:
            info: Any = client.info("replication")
            if info.get("master_link_status") != "down":
                return False
            pipe: Any = client.pipeline()  # a transaction: it takes no writes in between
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
    arguments, _ = parser.parse_known_args(argv)  # a Sentinel adds the event and what it is about
    try:
        setup = Setup.read(arguments.config)
        readmit(setup, setup.password())
    except (OSError, ValueError) as error:
        print(f"Cannot load {arguments.config}: {error}", file=sys.stderr)
        print("Run `fab provision` to restore the configuration.", file=sys.stderr)
        return 2
    return 0


if __name__ == "__main__":
    sys.exit(main())
