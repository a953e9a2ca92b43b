"""The controller's copies of the RedisRaft module and of a Redis server that can load it.

`fab install-raft` stores them in the cache (raft_install.py), and `fab provision` copies them to
the hosts (provision/host/installation/raft_files.py).
"""

from __future__ import annotations

import shlex
from pathlib import Path

from provision.software.cache import cache

SERVER = "redis-server"
MODULE = "redisraft.so"
INSTALL = "fab install-raft --module PATH"
#: How long to wait for a node to start, in tenths of a second.
START_POLLS = 100
#: Shell commands that print the last three errors in the file `log` to stderr, on one line.
PRINT_ERRORS = """\
        # The module asks for Redis's unstable branch, which no longer works.
        errors=$(sed -n -e 's/^.*unstable. branch.*/RedisRaft needs Redis 7.2/p' \\
            -e 's/^.* # //p' -e 's/^.*<raft> //p' log | grep -v overcommit)
        [ -n "$errors" ] || errors=$(cat log)
        echo "${errors:-It did not start.}" | tail -n 3 | paste -sd';' | sed 's/;/; /g' >&2"""


def path(name: str) -> Path:
    """Return the path of SERVER or MODULE in the cache. The file may not exist."""
    return cache() / "raft" / name


def has_tls(file: Path) -> bool:
    """Return True if a server or module was built with TLS, judging by its use of OpenSSL."""
    return b"SSL_CTX_new" in file.read_bytes()


def trial(server: str, module: str, as_nobody: str = "") -> str:
    """Return a script that starts and stops a standalone Raft node as a test.

    `as_nobody` is a command prefix that runs the node as the user "nobody". If the node does not
    start, the script prints the server's errors and fails.
    """
    # This is a format for the shell's printf, which fills in the module's path.
    config = (
        r'port 0\nunixsocket socket\nsave ""\nappendonly no\ndatabases 1\n'
        r'loadmodule "%s"\nraft.addr 127.0.0.1:1\n'
    )
    give_folder_to_nobody = "chown 65534:65534 ." if as_nobody else ":"

    # Start the node in a temporary directory, and watch its log until it is ready or has exited.
    return f"""
folder=$(mktemp -d) && cd "$folder" && {give_folder_to_nobody} || exit 1
trap 'kill $node 2>/dev/null; wait; rm -rf "$folder"' EXIT
: >log
printf {shlex.quote(config)} {shlex.quote(module)} |
    LC_ALL=C exec {as_nobody} {shlex.quote(server)} - >log 2>&1 &
node=$!
n=0
until grep -qi 'ready to accept connections' log; do
    if [ $n -ge {START_POLLS} ] || ! kill -0 $node 2>/dev/null; then
{PRINT_ERRORS}
        exit 1
    fi
    sleep 0.1
    n=$((n + 1))
done
"""
