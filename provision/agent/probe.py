"""Test connections from this host: `python -m faults.host.probe SECONDS ADDRESS:PORT...`.

The workers' user runs it, so that the same firewall rules apply. It prints one JSON object: by
address, "" for a connection, or the reason why there is none. It tries all at once, for at most
SECONDS, and sends nothing. A host without a firewall passes its folder of cuts as the last word:
as in its clients, connections that are listed there fail.
"""

from __future__ import annotations

import errno
import json
import os
import selectors
import socket
import sys
import time


def probe(targets: list[str], seconds: float, cuts: str = "") -> dict[str, str]:
    """Connect to each ADDRESS:PORT. Return "" for each success, else the reason."""
    reasons: dict[str, str] = {}
    waiting = selectors.DefaultSelector()
    cut = {name.partition("_")[0] for name in (os.listdir(cuts) if os.path.isdir(cuts) else ())}
    for target in (target for target in targets if target not in cut):
        address, _, port = target.rpartition(":")
        connection = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
        connection.setblocking(False)
        code = connection.connect_ex((address, int(port)))
        if code in (0, errno.EINPROGRESS):
            waiting.register(connection, selectors.EVENT_WRITE, target)
        else:
            reasons[target] = os.strerror(code)
            connection.close()
    end = time.monotonic() + seconds
    has_ended = False
    while waiting.get_map() and not has_ended:
        # After the time limit, check once more: a busy machine may have delayed this process.
        has_ended = (remaining := end - time.monotonic()) <= 0
        for key, _ in waiting.select(max(0.0, remaining)):
            assert isinstance(key.fileobj, socket.socket)  # noqa: S101 - as registered
            code = key.fileobj.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            reasons[key.data] = os.strerror(code) if code else ""
            waiting.unregister(key.fileobj)
            key.fileobj.close()
    silent = f"no answer in {seconds:g} s"
    return {target: reasons.get(target, silent) for target in targets}


if __name__ == "__main__":
    folder = sys.argv.pop() if sys.argv[-1].startswith("/") else ""
    print(json.dumps(probe(sys.argv[2:], float(sys.argv[1]), folder)))
