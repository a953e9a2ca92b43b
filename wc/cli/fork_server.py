"""A fork server (wc/core/forks.py) that speeds up `python -m wc` commands.

Commands run with the same code and privileges as they would on their own (docs/design.md). Only the
server's user and root can access the socket. If the server is down, commands run without it.
"""

from __future__ import annotations

import argparse
import os
import signal
import socket
from contextlib import suppress

from wc.cli import fork_client, hash_seed, main
from wc.core import forks

#: Maximum number of pending connections.
BACKLOG = 64


def serve(path: str) -> None:
    """Serve commands forever on a socket that only this user and root can access."""
    with suppress(FileNotFoundError):
        os.unlink(path)
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        os.umask(0o177)
        listener.bind(path)
        os.umask(0o022)
        listener.listen(BACKLOG)
        print(f"{path}: ready", flush=True)
        clients = iter(lambda: listener.accept()[0], None)
        forks.serve(listener, clients, _run, fork_client.own_identity(), signal.SIGKILL)


def _run(line: bytes) -> int:
    os.chdir("/")
    return main.main(line.decode(errors="surrogateescape").split("\0"))


if __name__ == "__main__":
    hash_seed.restart_with_fixed_seed()  # a new interpreter for each app check would add 0.1 s
    parser = argparse.ArgumentParser(
        prog="python -m wc.cli.fork_server",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        epilog="example: python -m wc.cli.fork_server --config etc/wc.json",
    )
    parser.add_argument("--config", required=True, help="Path to the host's wc.json.")
    from wc.cli.preload import preload  # slow to import, so wait until after the restart

    preload()
    serve(fork_client.socket_path(parser.parse_args().config))
