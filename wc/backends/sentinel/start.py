"""Start a host's Redis server or Sentinel with the correct role in `wait` mode.

Redis and Sentinel both rewrite their configuration files to record the current primary, so each
uses a working copy of the provisioned file. At each start, this module regenerates the copy from
the provisioned file and the Sentinels' current state.

A crashed primary may have lost some or all of its data. If it resumed as the primary, its replicas
would discard that data too. It therefore waits for the Sentinels to promote another server, and
then starts as a replica. It resumes as the primary only if no other server has data, or if it still
has data and no other server is promoted.

Similarly, if a replica is new or is empty after a crash, and another server has data, the replica
waits for a primary before starting. Otherwise, the Sentinels could promote the empty replica and
wipe the other servers.
"""

from __future__ import annotations

import os
import re
import socket
import sys
import time
from pathlib import Path
from typing import Any

import redis

from cgroups.common import atomic_file
from wc.backends.redis.start import repair_files, say
from wc.backends.sentinel import candidates, sentinels
from wc.backends.sentinel.sentinels import Login, Setup
from wc.core import host_program
from wc.core.config import ReplicaAddress

#: How often to poll the other servers and to log a message while waiting, in seconds.
POLL_SECONDS, MESSAGE_SECONDS = 0.1, 10.0
#: How long a former primary that still has data waits for a failover before resuming its role, in
#: multiples of ``down_after``.
FAILOVER_WAIT_FACTOR = 7.5
#: An append-only file up to this size is considered to hold no keys or functions.
EMPTY_BYTES = 1024
#: The name of Sentinel's notification script in the ``work`` directory (see candidates.py).
EVENTS = "on-event"
#: How often to poll the other hosts while TLS is changing, in seconds.
TLS_POLL_SECONDS = 0.3
#: The file in the ``work`` directory that holds the certificate that Redis last started with.
LAST_CERTIFICATE = "last.crt"
#: The directives that Sentinel uses to save its state in its configuration file.
STATE_DIRECTIVES = ("myid", "config-epoch", "leader-epoch", "current-epoch", "known-sentinel")


def redis_text(provisioned: str, secret: str, primary: ReplicaAddress | None) -> str:
    """Return the contents of redis.conf for a server that replicates from ``primary``.

    If ``primary`` is None, the server is configured as the primary.
    """
    text = f"{provisioned.rstrip()}\nmasterauth {secret}\n"
    return text if primary is None else f"{text}replicaof {primary.host} {primary.port}\n"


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


def may_lead(has_data: bool, keys: dict[str, int], servers: int, waited: float) -> bool:
    """Return True if it is safe for the designated primary to start in that role.

    ``keys`` gives the number of keys on each reachable peer, and ``servers`` is the total number of
    servers. ``waited`` is the elapsed time as a fraction of the failover timeout.
    """
    if has_data:
        return waited > 1 or not any(keys.values())
    # An empty primary would wipe its replicas, and an unreachable server may still have data.
    return not any(keys.values()) and 1 + len(keys) > servers // 2


def may_follow(
    has_data: bool, started_before: bool, answers: bool, keys: dict[str, int], waited: float
) -> bool:
    """Return True if it is safe for a server to start as a replica.

    ``answers`` is True if the primary is reachable. See ``may_lead`` for ``keys`` and ``waited``.
    On its first start, a server waits only if another server has data. In a new cluster, the other
    servers may be waiting for it.
    """
    nothing_to_lose = not any(keys.values()) and (waited > 2 or not started_before)
    return has_data or answers or nothing_to_lose


def choose_primary(setup: Setup, login: Login) -> ReplicaAddress | None:
    """Wait until this server's role is known.

    Return the server to replicate from, or None if this server should be the primary.
    """
    has_data, started_before = _has_data(setup), (setup.work / "redis.conf").exists()
    patience = FAILOVER_WAIT_FACTOR * setup.down_after
    _await_tls_change(setup, started_before, patience)
    began = time.monotonic()
    speak_at = began
    while True:
        primary, waited = _named(setup, login), (time.monotonic() - began) / patience
        others = [server for server in setup.servers if server != setup.own]
        keys = {s.name: n for s in others if (n := _keys(s, login)) is not None}
        if primary == setup.own:
            if may_lead(has_data, keys, len(setup.servers), waited):
                return None
        elif may_follow(has_data, started_before, primary.name in keys, keys, waited):
            return primary
        if time.monotonic() >= speak_at:
            speak_at = time.monotonic() + MESSAGE_SECONDS
            say(_waiting_message(patience if has_data else None, keys, [s.name for s in others]))
        time.sleep(POLL_SECONDS)


def _await_tls_change(setup: Setup, started_before: bool, patience: float) -> None:
    """If TLS is changing, wait until this server is the primary or can reach the primary.

    Hosts may be unable to talk to each other while TLS is turned on or off, or the certificates
    change, so a server that switches early can fall behind. A restart also resets a server's
    replication offset, which means that the Sentinels cannot tell which server is behind. If they
    promoted it, the other servers would discard their newer data.

    Give up once the primary has been down for ``patience`` seconds, so that it can be replaced.
    """
    record = setup.work / LAST_CERTIFICATE
    certificate = setup.tls.certificate.read_text() if setup.tls else ""
    has_changed = certificate != (record.read_text() if record.exists() else "")
    must_wait = has_changed if started_before else _others_differ(setup)
    if must_wait:
        _await_primary(setup, patience)
    if has_changed:
        atomic_file.write(record, certificate)


def _others_differ(setup: Setup) -> bool:
    """Return True if a server accepts connections, but does not respond to this host."""
    running = tuple(each for each in setup.servers if _is_listening((each.host, each.port)))
    return bool(sentinels.silent(running, setup.login()))


def _await_primary(setup: Setup, patience: float) -> None:
    say(
        "this server is waiting for the primary and a majority of the Sentinels to respond"
        f" {'with' if setup.tls else 'without'} TLS; if this persists, run `fab provision`"
    )
    login, servers = setup.login(), {(each.host, each.port): each for each in setup.servers}
    deadline = time.monotonic() + patience
    while time.monotonic() < deadline:
        states = sentinels.states(setup.sentinels, setup.service, login)
        # A minority of the Sentinels may have missed a failover.
        place = sentinels.primary(states) if len(states) >= setup.quorum else None
        primary = servers.get(place) if place else None
        if primary and (primary == setup.own or not sentinels.silent((primary,), login)):
            return
        if place is None or _is_listening(place):
            deadline = time.monotonic() + patience
        time.sleep(TLS_POLL_SECONDS)


def _is_listening(place: tuple[str, int]) -> bool:
    try:
        socket.create_connection(place, sentinels.ANSWER_SECONDS).close()
    except OSError:
        return False
    return True


def _waiting_message(patience: float | None, keys: dict[str, int], others: list[str]) -> str:
    """Return a log message that explains what the server is waiting for.

    ``patience`` is the maximum wait in seconds, or None if the server has no data.
    """
    if patience is not None:
        return (
            "this server was the primary and may have lost writes, so it will wait up to"
            f" {patience:g} s for the Sentinels to promote another server"
        )
    if full := [name for name in others if keys.get(name)]:
        candidates = " or ".join(full)
        return f"this server has no data and is waiting for the Sentinels to promote {candidates}"
    silent = [name for name in others if name not in keys]
    return f"this server is empty and is waiting for {' and '.join(silent)}, which may have data"


def _has_data(setup: Setup) -> bool:
    files = (setup.data / "appendonlydir").glob("*")
    return any(file.stat().st_size > EMPTY_BYTES for file in files)


def _named(setup: Setup, login: Login) -> ReplicaAddress:
    """Ask the Sentinels which server is the primary.

    Fall back to the last known primary or, failing that, the first host.
    """
    states = sentinels.states(setup.sentinels, setup.service, login)
    place = sentinels.primary(states) or _remembered(setup)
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


def _keys(server: ReplicaAddress, login: Login) -> int | None:
    """Count the keys and functions on a server, or return None if it is unreachable."""
    with login.client(server) as client:
        try:
            info: Any = client.info()
        except (redis.RedisError, OSError):
            return None
        keys = sum(value["keys"] for name, value in info.items() if re.fullmatch(r"db\d+", name))
        return int(keys + info["number_of_functions"])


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
