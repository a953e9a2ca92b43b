"""Start a host's Redis server or Sentinel with the correct role in `wait` mode.

Redis and Sentinel both rewrite their configuration files to record the current primary, so each
uses a working copy of the provisioned file. At each start, this module regenerates the copy from
the provisioned file and the Sentinels' current state.

A replica cannot be promoted until it has caught up (candidates.py). However, the Sentinels rely on
what it reported before the restart for a few seconds, so it waits for that long if it is empty or
the primary is down.

The primary has to be more careful, because the replicas discard any data that it lacks, and it may
have lost some in a crash. It stays down if the Sentinels can promote another server, and then
starts as a replica. If it is empty, it also waits until it has seen that every other server is
empty. None of the primary's waits has a time limit.
"""

from __future__ import annotations

import os
import sys
import time
from pathlib import Path
from typing import Any

from faultline_common.files import atomic_file
from wc.backends.redis.start import repair_files, say
from wc.backends.sentinel import candidates, sentinels
from wc.backends.sentinel.candidates import Infos
from wc.backends.sentinel.sentinels import Login, Setup
from wc.host import host_program
from wc.host.config import ReplicaAddress

#: How often to poll the other servers, and to repeat a message while waiting, in seconds.
POLL_SECONDS, MESSAGE_SECONDS = 0.1, 10.0
#: Sentinel promotes a replica on the strength of an INFO reply that is up to five seconds old.
INFO_EXPIRY_SECONDS = 5.5
#: An append-only file up to this size is considered to hold no keys or functions.
EMPTY_BYTES = 1024
#: The name of Sentinel's notification script in the ``work`` directory (see candidates.py).
EVENTS = "on-event"
#: A file in the ``etc`` directory, which exists while `fab provision` is creating a new cluster.
NEW_CLUSTER = "new-cluster"
#: The directives that Sentinel uses to save its state in its configuration file.
STATE_DIRECTIVES = ("myid", "config-epoch", "leader-epoch", "current-epoch", "known-sentinel")


def redis_text(provisioned: str, secret: str, primary: ReplicaAddress | None) -> str:
    """Return redis.conf for a replica of ``primary``, or for the primary itself if that is None."""
    text = f"{provisioned.rstrip()}\nmasterauth {secret}\n"
    if primary is None:
        return text
    return f"{text}replicaof {primary.host} {primary.port}\nreplica-priority 0\n"


def sentinel_text(provisioned: str, before: str, secret: str, setup: Setup) -> str:
    """Generate sentinel.conf, carrying over saved state from the previous file, ``before``.

    State is dropped for servers that have left the cluster. All replicas are listed explicitly,
    because Sentinel can only promote a replica that it knows about, and discovering one can take
    ten seconds.
    """
    primary, learned = setup.servers[0], []
    servers = {f"{each.host} {each.port}": each for each in setup.servers}
    others = {f"{each.host} {each.port}" for each in setup.sentinels}
    for line in before.splitlines():
        key, *values = line.removeprefix("sentinel ").split() or [""]
        place = " ".join(values[1:3])
        if key == "monitor":
            primary = servers.get(place, primary)
        elif key in STATE_DIRECTIVES and (key != "known-sentinel" or place in others):
            learned.append(line)
    service = setup.service
    monitor = f"sentinel monitor {service} {primary.host} {primary.port} {setup.quorum}"
    replicas = [
        f"sentinel known-replica {service} {each.host} {each.port}"
        for each in setup.servers
        if each != primary
    ]
    secrets = [f"sentinel auth-pass {service} {secret}", f"sentinel sentinel-pass {secret}"]
    events = f"sentinel notification-script {service} {setup.work / EVENTS}"
    return "\n".join([monitor, provisioned.rstrip(), events, *secrets, *replicas, *learned, ""])


def choose_primary(setup: Setup, login: Login) -> ReplicaAddress | None:
    """Wait until this server's role is known. Return its primary, or None if it is the primary."""
    has_data, said, speak_at = _has_data(setup), "", 0.0
    others = tuple(server for server in setup.servers if server != setup.own)
    was_replica = _remembered(setup) not in (None, (setup.own.host, setup.own.port))
    forgotten_at = time.monotonic() + INFO_EXPIRY_SECONDS * was_replica
    while True:
        # Ask the Sentinels last, so that they know about any promotion that the servers show.
        infos = candidates.survey(others, login)
        states = sentinels.states(setup.sentinels, setup.service, login)
        if (primary := _named(setup, states)) != setup.own:
            if (has_data and primary in infos) or time.monotonic() >= forgotten_at:
                return primary
            reason = "is waiting a few seconds, so that it cannot be promoted by mistake"
        elif not (reason := obstacle(setup, has_data, infos, states)):
            return None
        else:
            # A Sentinel would not know that this server is empty, and would keep waiting for it.
            can_compare = not has_data and len(infos) == len(others) and len(states) >= setup.quorum
            if can_compare and not candidates.eligible(setup, infos, states):
                candidates.nominate(infos, login)
        if reason != said or time.monotonic() >= speak_at:
            said, speak_at = reason, time.monotonic() + MESSAGE_SECONDS
            say(f"this server {reason}")
        time.sleep(POLL_SECONDS)


def obstacle(setup: Setup, has_data: bool, infos: Infos, states: dict[str, dict[str, Any]]) -> str:
    """Return why the designated primary cannot start in that role yet, or "" if it can.

    ``infos`` describes the other servers that have responded, and ``states`` the Sentinels.
    """
    full = [server.name for server, info in infos.items() if candidates.size(info)]
    silent = [s.name for s in setup.servers if s != setup.own and s not in infos]
    if not has_data:
        if silent and not (setup.etc / NEW_CLUSTER).exists():
            return f"is empty and is waiting for {' and '.join(silent)}, which may have data"
        if full:
            return f"has no data and is waiting for the Sentinels to promote {' or '.join(full)}"
        return ""
    if len(states) < setup.quorum:  # a minority may have missed a failover
        return "is waiting for a majority of the Sentinels to confirm that it is the primary"
    is_failing_over = any("failover_in_progress" in state["flags"] for state in states.values())
    promoted = [s.name for s, info in infos.items() if is_failing_over and info["role"] == "master"]
    if successors := promoted or candidates.eligible(setup, infos, states):
        return (
            "was the primary and may have lost writes, so it is waiting for the Sentinels to"
            f" promote {' or '.join(successors)}"
        )
    return ""


def _has_data(setup: Setup) -> bool:
    files = (setup.data / "appendonlydir").glob("*")
    return any(file.stat().st_size > EMPTY_BYTES for file in files)


def _named(setup: Setup, states: dict[str, dict[str, Any]]) -> ReplicaAddress:
    """Return the primary according to a majority of the Sentinels.

    Fall back to the last known primary, then to any Sentinel's view, and then to the first host.
    """
    named = sentinels.primary(states)
    place = named if len(states) >= setup.quorum else _remembered(setup) or named
    return next((s for s in setup.servers if (s.host, s.port) == place), setup.servers[0])


def _remembered(setup: Setup) -> tuple[str, int] | None:
    try:
        lines = (setup.work / "redis.conf").read_text().splitlines()
    except FileNotFoundError:
        return None
    followed = [line.split() for line in lines if line.startswith("replicaof ")]
    if followed:
        return followed[-1][1], int(followed[-1][2])
    return setup.own.host, setup.own.port


def prepare(program: str, setup: Setup, config: Path) -> Path:
    """Write the live configuration file for Redis or Sentinel, and return its path.

    ``config`` is the path to servers.json. Raises OSError on failure.
    """
    secret = setup.password()
    path = setup.work / f"{program}.conf"
    provisioned = (setup.etc / path.name).read_text()
    if program == "redis":
        repair_files(setup.data)
        primary = choose_primary(setup, setup.login())
        role = "the primary" if primary is None else f"a replica of {primary.name}"
        say(f"starting as {role}")
        text = redis_text(provisioned, secret, primary)
        if primary:
            candidates.admit_when_caught_up(setup, setup.login())
    else:
        before = path.read_text() if path.exists() else ""
        text = sentinel_text(provisioned, before, secret, setup)
        atomic_file.write(setup.work / EVENTS, candidates.script(config), mode=0o700)
    atomic_file.write(path, text, mode=0o600)
    return path


def main(argv: list[str] | None = None) -> int:
    parser = host_program.parser(
        "wc.backends.sentinel.start", __doc__, "same as Redis", "redis --config etc/servers.json"
    )
    parser.add_argument("program", choices=("redis", "sentinel"))
    arguments = parser.parse_args(argv)
    try:
        setup = Setup.read(arguments.config)
        path = prepare(arguments.program, setup, arguments.config)
    except (OSError, ValueError) as error:
        print(f"Cannot start {arguments.program} with {arguments.config}: {error}", file=sys.stderr)
        print("Run `fab provision` to restore the configuration.", file=sys.stderr)
        return 2
    mode = ["--sentinel"] if arguments.program == "sentinel" else []
    return os.execvp(setup.program, [setup.program, str(path), *mode])  # noqa: S606 - no shell


if __name__ == "__main__":
    sys.exit(main())
