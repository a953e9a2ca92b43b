"""Commands about the hosts' Redis server and Python: those found, or those the inventory names.

The server and the module of a Raft cluster are not packaged, so there the inventory must name both.
Only root may change such files, as root starts them: otherwise another user could replace them.
"""

from __future__ import annotations

import shlex

from provision import system_programs
from provision.connect.factory import abilities
from provision.host.exposure import exposed_script
from provision.inventory.model import Inventory
from provision.system_programs import NOBODY

#: The time limit for the start of a node, in tenths of a second.
START_POLLS = 100


def named_server(inventory: Inventory) -> str:
    """Return the path of the hosts' Redis server, if the inventory names one."""
    return inventory.redis.raft_server if is_raft(inventory) else inventory.redis.server


def server(inventory: Inventory) -> str:
    """Return a shell word for the path of the hosts' Redis server, empty if they need none."""
    if not inventory.cluster.counting:
        return "''"
    is_local, one_user = abilities(inventory).is_local, inventory.redis_user == "root"
    more = system_programs.own_servers(one_user) if is_local else ()
    return named_server(inventory) or system_programs.redis_word(more)


def python(inventory: Inventory) -> str:
    """Return a shell word for the path of the hosts' Python, empty if they have none."""
    is_local, one_user = abilities(inventory).is_local, inventory.redis_user == "root"
    if path := inventory.cluster.python:  # root runs it only if no other user may change it
        first = [f'$([ -n "$({_unsafe_paths_script(inventory, path)})" ] || echo {path})']
    else:
        first = [*map(shlex.quote, system_programs.own_python(one_user) if is_local else ())]
    return system_programs.python_word(first)


def _unsafe_paths_script(inventory: Inventory, path: str) -> str:
    """Return a script that prints the parts of a path that other users than root may change."""
    return ":" if inventory.redis_user == "root" else exposed_script(path)


def is_raft(inventory: Inventory) -> bool:
    return inventory.redis.replication == "raft"


def admin(inventory: Inventory) -> str:
    """Return the module that brings a host's Redis into service."""
    return "wc.cli.raft_admin" if is_raft(inventory) else "wc.cli.redis_admin"


def version_command(inventory: Inventory) -> str:
    """Return a command that prints the version of the hosts' Redis server."""
    before = _as_nobody(inventory) if named_server(inventory) else ""
    return f"{before} {server(inventory)} --version"


def _as_nobody(inventory: Inventory) -> str:
    """Return NOBODY, or nothing where root is the only user."""
    return "" if inventory.redis_user == "root" else NOBODY


def problems_script(inventory: Inventory) -> str:
    """Return a script that prints, a line each, what is wrong with the files of the inventory."""
    redis, checks = inventory.redis, []
    files = {"[redis] server": (redis.server, "x")}
    if is_raft(inventory):
        files = {
            "[redis] raft_server": (redis.raft_server, "x"),
            "[redis] raft_module": (redis.raft_module, "r"),
        }
    files["[cluster] python"] = (inventory.cluster.python, "x")
    for key, (path, access) in files.items():
        if not path:
            continue
        setting = f'{key} = "{path}"'
        user = "The Redis user" if "redis" in key else "The worker user"
        missing = shlex.quote(f"{setting}: The file does not exist on this host. Copy it there.")
        closed = shlex.quote(
            f"{setting}: {user} cannot access this file. Move it, or fix the permissions on the"
            " file and its parent directories."
        )
        exposed = shlex.quote(f"{setting}: This path is unsafe, because non-root users can modify ")
        checks.append(
            f"if [ ! -f {path} ]; then echo {missing}; else"
            f" {_as_nobody(inventory)} test -{access} {path} || echo {closed};"
            f" for p in $({_unsafe_paths_script(inventory, path)}); do echo {exposed}$p.; done; fi"
        )
    if path := inventory.cluster.python:
        other = shlex.quote(
            f'[cluster] python must be CPython 3.11 or later (not free-threaded), got "{path}".'
        )
        is_reported = f'[ ! -f {path} ] || [ -n "$({_unsafe_paths_script(inventory, path)})" ]'
        checks.append(f"{is_reported} || [ {python(inventory)} = {path} ] || echo {other}")
    return "; ".join(checks) or ":"


def trial(inventory: Inventory) -> str:
    """Return a script that starts a node outside any cluster, and ends it.

    The script fails with the server's error messages.
    """
    redis, nobody = inventory.redis, _as_nobody(inventory)
    owner = "65534:65534" if nobody else "root"
    config = (
        r'port 0\nunixsocket %s/socket\nsave ""\nappendonly no\ndatabases 1\ndir %s\n'
        rf"loadmodule {redis.raft_module}\nraft.addr 127.0.0.1:1\n"
    )
    return f"""
problems=$({problems_script(inventory)})
[ -z "$problems" ] || {{ echo "$problems" >&2; exit 1; }}
folder=$(mktemp -d) && chmod 700 $folder && chown {owner} $folder || exit 1
trap 'kill $node 2>/dev/null; wait; rm -rf $folder' EXIT
printf {shlex.quote(config)} $folder $folder |
    exec {nobody} {redis.raft_server} - >$folder/log 2>&1 &
node=$!
n=0
until grep -q 'Ready to accept connections' $folder/log; do
    if [ $n -ge {START_POLLS} ] || ! kill -0 $node 2>/dev/null; then
        errors=$(sed -n -e 's/^.* # //p' -e 's/^.*<raft> //p' $folder/log | grep -v overcommit)
        [ -n "$errors" ] || errors=$(cat $folder/log)
        echo "$errors" | tail -n 3 | paste -sd';' >&2
        exit 1
    fi
    sleep 0.1
    n=$((n + 1))
done
"""
