"""Shell commands that locate and validate a host's Redis server and Python interpreter.

Both are detected automatically unless the inventory sets their paths. There are no system packages
for the Raft server and module, so by default they are copied from the controller. All of these
files are launched by root, so they must not be writable by other users.
"""

from __future__ import annotations

import shlex
from pathlib import PurePosixPath

from provision import system_programs
from provision.connect.factory import capabilities
from provision.inventory.schema import Host, Inventory
from provision.software import raft
from provision.system_programs import NOBODY

#: How a server without TLS rejects a TLS setting, in Redis 7.0 and in later versions.
NO_TLS = "-e 'Bad directive' -e 'Failed finding TLS support'"
#: An error message that the Raft module contains only if it was built without TLS.
NO_RAFT_TLS = "'Build RedisRaft with TLS'"


def named_server(inventory: Inventory) -> str:
    """Return the Redis server path set in the inventory, or "" if there is none."""
    return inventory.redis.raft_server if is_raft(inventory) else inventory.redis.server


def raft_paths(inventory: Inventory, host: Host) -> dict[str, str]:
    """Return the paths of the Raft server and module on a host, by file name."""
    folder = inventory.folder(host)
    return {name: path or f"{folder}/etc/{name}" for name, path in _named_raft(inventory).items()}


def copied_raft_files(inventory: Inventory) -> list[str]:
    """Return the names of the Raft files that the hosts get from the controller."""
    uses_raft = is_raft(inventory) and inventory.cluster.counting
    return [name for name, path in _named_raft(inventory).items() if uses_raft and not path]


def _named_raft(inventory: Inventory) -> dict[str, str]:
    return {raft.SERVER: inventory.redis.raft_server, raft.MODULE: inventory.redis.raft_module}


def copy_problem(inventory: Inventory) -> str:
    """Return why the controller cannot supply the hosts' Raft files, or "" if it can."""
    for file in map(raft.path, copied_raft_files(inventory)):
        if not file.exists():
            return (
                f'replication = "raft" needs RedisRaft and a Redis to run it, but {file} does not'
                f" exist. Run `{raft.INSTALL}` first."
            )
        if inventory.redis.tls and not raft.has_tls(file):
            return (
                f"{file} was built without TLS, but [redis] tls is true. Replace it with a build"
                " that has TLS, using `fab install-raft`."
            )
    return ""


def server(inventory: Inventory, host: Host | None = None) -> str:
    """Return a shell expression for the Redis server's path.

    It expands to an empty string if the cluster does not use Redis. If each host gets a copy of the
    server, the string is also empty unless `host` is given and has its copy already.
    """
    if raft.SERVER in copied_raft_files(inventory):
        return f'"$(ls {raft_paths(inventory, host)[raft.SERVER]})"' if host else "''"
    if not inventory.has_word_count:
        return "''"
    is_local, one_user = capabilities(inventory).is_local, inventory.redis_user == "root"
    more = system_programs.own_servers(one_user) if is_local else ()
    # The search runs each candidate, so remember its result for the rest of the script.
    return named_server(inventory) or f'"${{faultline_server:={system_programs.redis_word(more)}}}"'


def python(inventory: Inventory) -> str:
    """Return a shell expression for the path of the host's Python interpreter.

    It expands to an empty string if no suitable interpreter is found.
    """
    is_local, one_user = capabilities(inventory).is_local, inventory.redis_user == "root"
    if path := inventory.cluster.python:  # root runs it only if other users cannot modify it
        first = [f'$([ -n "$({_unsafe_paths_script(inventory, path)})" ] || echo {path})']
    else:
        first = [*map(shlex.quote, system_programs.own_python(one_user) if is_local else ())]
    return system_programs.python_word(first)


def exposed_script(folder: str, one_user: bool = False) -> str:
    """Return a script that checks whether non-root users could tamper with `folder`.

    The script checks `folder` and its parents, and prints each unsafe directory. Sticky directories
    such as /tmp are safe, because users cannot remove root's files from them. The owner of / is
    treated as root, because the real root user has a different UID inside a user namespace.

    If `one_user` is set, only `folder` itself is checked, and it must belong to the current user.
    """
    if one_user:
        return f"find {folder} -maxdepth 0 ! -uid $(id -u) -print -o -perm /022 -print"
    path = PurePosixPath(folder)
    below_root = " ".join(map(str, [path, *path.parents[:-1]]))
    return (
        f"find -L {below_root} -maxdepth 0 ! -uid 0 ! -uid $(stat -c %u /) -print"
        " -o -perm /022 ! -perm -1000 -print || :"
    )


def _unsafe_paths_script(inventory: Inventory, path: str) -> str:
    """Return a script that prints the components of `path` that non-root users can modify."""
    return ":" if inventory.redis_user == "root" else exposed_script(path)


def is_raft(inventory: Inventory) -> bool:
    return inventory.redis.replication == "raft"


def admin(inventory: Inventory) -> str:
    """Return the name of the module that initializes and checks a host's Redis."""
    return "wc.cli.raft_admin" if is_raft(inventory) else "wc.cli.redis_admin"


def admin_command(inventory: Inventory, host: Host, action: str) -> str:
    """Return the command that runs an action of the `admin` module on a host."""
    folder, module = inventory.folder(host), admin(inventory)
    return f"{folder}/env/bin/python -P -m {module} {action} --config {folder}/etc/wc.json"


def run_server(inventory: Inventory, host: Host | None = None) -> str:
    """Return the command that runs the hosts' Redis server, without any arguments."""
    before = as_nobody(inventory) if named_server(inventory) else ""
    return f"{before} {server(inventory, host)}"


def as_nobody(inventory: Inventory) -> str:
    """Return the command prefix that drops privileges, or "" in a single-user cluster."""
    return "" if inventory.redis_user == "root" else NOBODY


def problems_script(inventory: Inventory) -> str:
    """Return a script that checks the configured binaries and prints one line per problem."""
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
            f" {as_nobody(inventory)} test -{access} {path} || echo {closed};"
            f" for p in $({_unsafe_paths_script(inventory, path)}); do echo {exposed}$p.; done; fi"
        )
    if path := inventory.cluster.python:
        other = shlex.quote(
            f'[cluster] python must be CPython 3.11 or later (not free-threaded), got "{path}".'
        )
        is_reported = f'[ ! -f {path} ] || [ -n "$({_unsafe_paths_script(inventory, path)})" ]'
        checks.append(f"{is_reported} || [ {python(inventory)} = {path} ] || echo {other}")
    if redis.tls:
        checks.append(_tls_problem_script(inventory))
    if redis.tls and is_raft(inventory) and redis.raft_module:
        problem = shlex.quote(
            f"{redis.raft_module} was built without TLS, but [redis] tls is true. Set [redis]"
            " raft_module to a module that was built with `cmake -DBUILD_TLS=1`."
        )
        checks.append(f"grep -qsF {NO_RAFT_TLS} {redis.raft_module} && echo {problem}")
    return "; ".join(checks) or ":"


def _tls_problem_script(inventory: Inventory) -> str:
    """Return a script that prints a message if the Redis server was built without TLS.

    `--version` does not say, so the script starts the server with a TLS setting. The server has no
    port to listen on, and exits immediately either way.
    """
    key = "raft_server" if is_raft(inventory) else "server"
    problem = shlex.quote(
        f"was built without TLS, but [redis] tls is true. Set [redis] {key} to a Redis that was"
        " built with BUILD_TLS=yes, such as Debian's or conda-forge's."
    )
    return (
        f"LC_ALL=C {run_server(inventory)} --port 0 --tls-replication yes 2>&1"
        f" | grep -q {NO_TLS} && echo {server(inventory)} {problem}"
    )


def trial(inventory: Inventory) -> str:
    """Return a script that tests the Raft files that the inventory names, and prints any errors."""
    redis = inventory.redis
    return f"""
problems=$({problems_script(inventory)})
[ -z "$problems" ] || {{ echo "$problems" >&2; exit 1; }}
{raft.trial(redis.raft_server, redis.raft_module, as_nobody(inventory))}"""
