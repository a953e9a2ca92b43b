"""Start the primary first when TLS is turned on or off.

Hosts with different TLS settings cannot talk to each other, so a server that switches early falls
behind while the others carry on. A restart also resets a server's replication offset, which means
that the Sentinels cannot tell which server is behind. If they promoted it, the other servers would
discard their newer data. A server therefore stays down until the primary has switched too.
"""

from __future__ import annotations

import re
import socket
import time

from wc.backends.sentinel import sentinels
from wc.backends.sentinel.setup import Setup, say

#: How often to poll the other hosts, in seconds.
POLL_SECONDS = 0.1
_TLS_PORT = re.compile(r"^tls-port [1-9]", re.MULTILINE)


def is_pending(setup: Setup) -> bool:
    """Return True if TLS has been turned on or off since this host's Redis last started.

    On its first start, a server is empty. It must then wait if others have yet to switch.
    """
    try:
        before = (setup.work / "redis.conf").read_text()
    except FileNotFoundError:
        running = tuple(each for each in setup.servers if _is_listening((each.host, each.port)))
        return bool(sentinels.silent(running, setup.login()))
    return bool(_TLS_PORT.search(before)) != bool(setup.tls)


def await_turn(setup: Setup, patience: float) -> None:
    """Wait until this server is the primary or can reach the primary.

    Give up once the primary has been down for ``patience`` seconds, so that it can be replaced.
    """
    say(
        "this server is waiting for the primary and a majority of the Sentinels to respond"
        f" {'with' if setup.tls else 'without'} TLS. Run `fab provision` for all hosts."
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
