"""The facts that are gathered from each host, with the shell commands that print them."""

from __future__ import annotations

import shlex
from base64 import b64decode
from collections.abc import Iterable

from provision import system_programs
from provision.agent.layout import ON_DISK
from provision.connect.factory import capabilities
from provision.connect.placement import MARK
from provision.host import server_commands
from provision.host.exposure import exposed_script
from provision.host.gathering import facts
from provision.host.gathering.facts import Fact
from provision.host.layout import ROSTER, tls_files
from provision.inventory.model import Host, Inventory

#: Prints the machine's total memory and its cgroup limit (v2 or v1), in bytes.
MEMORY = (
    "while read -r key kib _; do [ $key = MemTotal: ] && echo $((kib * 1024)); done </proc/meminfo;"
    " cat /sys/fs/cgroup/memory.max /sys/fs/cgroup/memory/memory.limit_in_bytes"
)
# A directory is ours if root owns it and it is marked, empty, or was created by an older version
# that did not write marker files.
OURS = f"""
ours() {{
    [ "$(stat -c %u "$1")" = "$(id -u)" ] || return 1
    [ -e "$1/{MARK}" ] || [ -z "$(ls -A "$1")" ] \\
        || grep -qs 'by .fab provision. for host .* of cluster' \\
            "$1"/etc/supervisord.conf "$1"/*/etc/supervisord.conf \\
        || ls "$1"/env/*/.complete >/dev/null 2>&1
}}
"""
# What Redis logs once it has loaded its saved data.
LOADED = "Ready to accept connections"
# What Redis logs when it exits because its saved data is unreadable.
DAMAGED = (
    "-e 'Wrong signature' -e 'RDB ERROR DETECTED' -e 'Internal error in RDB'"
    " -e 'reading the append only file' -e 'Unable to obtain the AOF file'"
    " -e 'AOF MANIFEST FILE ERROR'"
)


def needed_programs(inventory: Inventory) -> list[str]:
    """Return the system programs that the cluster's hosts need."""
    names = [*system_programs.EVERY]
    names += system_programs.FIREWALL if capabilities(inventory).has_firewall else ()
    names += system_programs.USERS if inventory.redis_user != "root" else ()
    names += system_programs.DISKS if inventory.cluster.disk else ()
    if not inventory.cluster.counting or server_commands.named_server(inventory):
        names.remove("redis-server")
    return names


def machine_facts(inventory: Inventory) -> list[Fact]:
    """Return the facts about installed software, which are the same for all hosts on a machine."""
    python, server = server_commands.python(inventory), server_commands.server(inventory)
    missing = system_programs.missing_script(needed_programs(inventory), python, server)
    return [
        # Single-user clusters do not have the privileges to install packages.
        Fact("may_install", "command -v apt-get" if inventory.redis_user != "root" else ":", bool),
        Fact("package_manager", system_programs.MANAGER, str.strip),
        Fact("missing", missing, facts.lines),
        Fact("server", f"echo {server}", str.strip),
        Fact("redis", server_commands.version_command(inventory), facts.version),
        Fact("server_problems", server_commands.problems_script(inventory), facts.lines),
        Fact("systemd", "[ -d /run/systemd/system ] && echo yes", lambda text: "yes" in text),
    ]


def host_facts(inventory: Inventory, host: Host, managed: Iterable[str]) -> list[Fact]:
    """Return the facts to gather from a host. `managed` lists the paths to inspect."""
    folder = inventory.folder(host)
    paths = " ".join(shlex.quote(path) for path in managed)
    etc = f"{folder}/etc"
    base = server_commands.python(inventory)
    owners = "root|root" if inventory.cluster.one_user else "%u|%g"
    return [
        *machine_facts(inventory),
        Fact("python_path", f"echo {base}", str.strip),
        Fact("python", f"{base} -V", facts.version),
        Fact("server_version", server_commands.version_command(inventory), facts.product),
        Fact("is_root", "id -u", lambda text: text.strip() == "0"),
        Fact("machine", "uname -m", str.strip),
        Fact("memory", MEMORY, facts.least),
        Fact(
            "users",
            f"for u in {inventory.worker_user} {inventory.redis_user}; do e=$(getent passwd $u) &&"
            ' echo "$u|$(id -gn $u)|$(id -u $u)|$(echo "$e" | cut -d: -f5)"; done',
            facts.users,
        ),
        Fact(
            "paths",
            f"find {paths} -maxdepth 0 -printf '%p|%y|%m|{owners}|%l\\n';"
            f" for f in {paths}; do [ -f $f ] && echo $f; done | xargs -r sha256sum --",
            facts.paths,
        ),
        Fact(
            "environments",
            f"for e in {inventory.cluster_folder(host)}/env/*/.complete;"
            ' do [ -e "$e" ] && basename "$(dirname "$e")"; done',
            facts.words,
        ),
        Fact("unused_environments", unused_script(inventory.cluster_folder(host)), facts.words),
        Fact(
            "foreign",
            foreign_script(inventory.cluster_folder(host), folder),
            facts.words,
        ),
        Fact("exposed", exposed_script(host.data, inventory.cluster.one_user), facts.words),
        Fact("roster", f"cat {inventory.cluster_folder(host)}/*/etc/{ROSTER}", facts.roster),
        Fact("config", f"cat {etc}/wc.json", facts.library),
        Fact("ca_certificate", f"base64 {tls_files(folder)['ca']}", b64decode),
        Fact("host_certificate", f"base64 {tls_files(folder)['certificate']}", b64decode),
        Fact("clock", "date +%s", facts.least),
        Fact("append_only", f"sed -n 's/^appendonly //p' {etc}/redis.conf", str.strip),
        Fact(
            "redis_users",
            f"sed -n 's/^user \\([a-z]*\\) on .*/\\1/p' {etc}/users.acl",
            facts.words,
        ),
        Fact("disk", disk_script(folder), facts.words),
        Fact("pending", f"ls {folder}/run/pending", facts.words),
        Fact(
            "damaged",
            f"{is_damaged(folder)} && echo yes",
            lambda text: "yes" in text,
        ),
        Fact("library", _library_command(inventory, host), facts.library),
    ]


def _library_command(inventory: Inventory, host: Host) -> str:
    """Return the command that checks a host's Redis. It is slow, so other hosts skip it."""
    if host not in inventory.redis_hosts:
        return ":"
    folder, module = inventory.folder(host), server_commands.admin(inventory)
    command = f"{folder}/env/bin/python -P -m {module} check --config {folder}/etc/wc.json"
    if server_commands.is_raft(inventory):
        return command
    return f"{command} --redis-config {folder}/etc/redis.conf"


def disk_script(folder: str) -> str:
    """Return a script that prints keywords describing the state of a host's disk.

    - `loop`: the kernel supports loop devices.
    - `image`, followed by its size: the disk image exists.
    - `mounted`: the image is mounted.
    - `linked`: all data has been moved to the image.
    """
    links = " && ".join(f"[ -L {folder}/{name} ]" for name in ON_DISK)
    return (
        f"[ -e /dev/loop-control ] && echo loop; [ -e {folder}/disk.img ] && echo image &&"
        f" stat -c %s {folder}/disk.img; [ -d {folder}/disk ] && mountpoint -q {folder}/disk &&"
        f" echo image mounted; {links} && [ ! -e {folder}/disk.tmp ] && echo linked"
    )


def foreign_script(*folders: str) -> str:
    """Return a script that prints each directory in `folders` not created by faultline.

    Directories that do not exist are skipped.
    """
    return f"{OURS}\nfor f in {' '.join(folders)}; do [ ! -d $f ] || ours $f || echo $f; done"


def is_damaged(folder: str) -> str:
    """Return a shell command that tests whether Redis failed to start because of corrupt data.

    It checks the last completed startup attempt, because supervisord may be in the middle of
    another one. Data written by an incompatible server is not considered corrupt.
    """
    return (
        f"! {is_foreign(folder)} && tail -n 50 {folder}/log/redis.log"
        f" | grep -e '{LOADED}' {DAMAGED} | tail -n 1 | grep -q {DAMAGED}"
    )


def is_foreign(folder: str) -> str:
    """Return a shell command that tests whether the data was saved by Valkey or a newer Redis.

    This checks the file header too, because Redis reports Valkey's files as corrupt.
    """
    log = f"tail -n 50 {folder}/log/redis.log"
    saved = f"{folder}/redis/dump.rdb {folder}/redis/appendonlydir/*.rdb"
    return (
        f"{{ {log} | grep -q 'handle RDB format version' || {{ {log} | grep -q 'Redis version='"
        f" && head -qc 6 {saved} 2>/dev/null | grep -q VALKEY; }}; }}"
    )


def redis_failure(folder: str) -> str:
    """Return a shell command that prints the tail of the Redis log and exits with an error.

    If Redis cannot read its data, the command also suggests a fix.
    """
    return (
        f"{{ tail -n 5 {folder}/log/redis.log >&2; {is_damaged(folder)} &&"
        " echo 'The saved Redis data is damaged. Run `fab provision` again to move it aside.' >&2;"
        f" {is_foreign(folder)} && echo 'This Redis cannot read data saved by a different server"
        " version. Set [redis] server to that version, or destroy the cluster.' >&2; exit 1; }"
    )


def unused_script(cluster_folder: str) -> str:
    """Return a script that lists the unused Python environments.

    An environment is in use if a host has a symlink to it, or if its path appears in the command
    line of a running process.
    """
    return (
        f"for e in {cluster_folder}/env/*/.complete; do e=${{e%/.complete}}; [ -d $e ] || continue;"
        f" readlink {cluster_folder}/*/env {cluster_folder}/*/etc/*.env | grep -qxF $e && continue;"
        " echo $e/ | grep -lsFf - /proc/[0-9]*/cmdline | grep -q . || basename $e; done"
    )
