"""Start the primary first when TLS is turned on or off, or the certificates change.

Hosts may be unable to talk to each other during such a change, so a server that switches early can
fall behind. A restart also resets a server's replication offset, which means that the Sentinels
cannot tell which server is behind. If they promoted it, the other servers would discard their newer
data. A server therefore stays down until it can reach the primary.
"""

from __future__ import annotations

import socket
import time

from wc.backends.sentinel import sentinels
from wc.backends.sentinel.setup import Setup, say
from wc.core.files import atomic_file

#: How often to poll the other hosts, in seconds.
POLL_SECONDS = 0.3
#: The file in the ``work`` directory that holds the certificate that Redis last started with.
LAST_CERTIFICATE = "last.crt"


def await_turn(setup: Setup, started_before: bool, patience: float) -> None:
    """If TLS is changing, wait until this server is the primary or can reach the primary.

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
        time.sleep(POLL_SECONDS)


def _is_listening(place: tuple[str, int]) -> bool:
    try:
        socket.create_connection(place, sentinels.ANSWER_SECONDS).close()
    except OSError:
        return False
    return True
