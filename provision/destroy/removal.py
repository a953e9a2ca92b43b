"""The shell scripts that `fab destroy` runs on each host.

Each script prints a line starting with CHANGED for every item it removes. On failure, it prints the
reason to stderr and exits with a nonzero code.
"""

from __future__ import annotations

from shlex import join, quote

from provision.agent.commands import UNLOCK_DIRECTORIES
from provision.connect.placement import MARK
from provision.host.gathering.fact_commands import OURS
from provision.host.layout import unit_name, unit_path, user_comment
from provision.inventory.model import Host, Inventory

CHANGED = "removed: "
#: How long to keep trying to remove a user that is still in use, in seconds.
USER_SECONDS = 30
NOT_OURS = "was not created by faultline (it has no {mark} file), so it was left untouched."
REQUIRE_OURS = """
{ours}
if [ -e {folder} ] && ! ours {folder}; then echo '{folder} {not_ours}' >&2; exit 1; fi
"""
# Heal faults and stop their timers first, because faults can change state outside the data
# directory. The directory holds the records needed to undo them, so it must be kept until then.
END_FAULTS = """
records=$(ls {folder}/run/faults/*.json 2>/dev/null) || exit 0
{end_faults} >/dev/null && exit 0
echo "If this persists, undo the faults manually and delete their records:" $records >&2; exit 1
"""
# If the module is missing, the environment is incomplete and cannot have created any cgroups.
GROUPS = """
if {folder}/env/bin/python -I -c 'import cgroups' 2>/dev/null; then
    groups=$({folder}/env/bin/python -I -m cgroups remove {cluster}/{host}) || exit 1
    for group in $groups; do echo "{changed}$group"; done
fi
"""
DISK = """
[ -e {folder}/disk.img ] || [ -n "$(find {folder}/disk -maxdepth 0 -type d 2>/dev/null)" ] || exit 0
{unmount} && echo '{changed}the disk'
"""
UNIT = """
set -e
unit={unit_path}
if [ -e $unit ] && grep -qF {folder}/ $unit; then
    systemctl disable --quiet {unit}
    systemctl stop --no-block {unit}
    systemctl kill --signal=KILL {unit} || : # or Redis would save its data first
    systemctl stop {unit}
    systemctl reset-failed {unit} 2>/dev/null || : # or systemd would keep listing it
    rm -f $unit
    systemctl daemon-reload
    echo '{changed}{unit}'
fi
"""
# Remove the marker file last, so that a partly deleted directory is still recognized as ours. A
# file system that someone has mounted further down is not ours to empty.
FOLDERS = """
set -e
{ours}
empty() {{ find $1 -mindepth 1 -maxdepth 1 ! -name {mark} -exec rm -rf --one-file-system {{}} +; }}
remove() {{
    [ -e $1 ] || return 0
    if ! ours $1; then echo "$1 {not_ours}" >&2; exit 1; fi
    if ! empty $1 2>/dev/null; then
        # Only root can delete from a read-only directory. Unlock the directories that we own.
        find $1 ! -user $(id -u) -prune -o {unlock} 2>/dev/null || :
        empty $1
    fi
    rm -f $1/{mark}
    rmdir $1
    echo "{changed}$1"
}}
# Skip zombies, and nested PID namespaces, where a sandbox may use the same ID for its own user.
processes() {{
    find /proc -maxdepth 1 -user $1 -printf '%p/status\\n' 2>/dev/null |
        xargs -r grep -LsE '^State:[[:space:]]+Z|^NSpid:[[:space:]]+[0-9]+[[:space:]]+[0-9]'
}}
remove {folder}
if [ -e {cluster_folder} ]; then
    others=$(find {cluster_folder} -mindepth 1 -maxdepth 1 ! -name env ! -name {mark})
    [ -z "$others" ] || exit 0
fi
remove {cluster_folder}
for user in {users}; do
    if getent passwd $user | cut -d: -f5 | grep -qxF {comment}; then
        # userdel refuses while any process has the user's ID, even one that is about to exit.
        # With setsid, it finishes even if this script is killed.
        polls=0 force=
        until errors=$(setsid userdel $force $user 2>&1); do
            polls=$((polls + 1))
            if [ $polls -gt {user_seconds} ]; then echo "$errors" >&2; exit 1; fi
            if [ -n "$(processes $user)" ]; then sleep 1; else force=--force; fi
        done
        echo "{changed}user $user"
    fi
done
# An interrupted package install leaves this file behind, and it keeps services from starting.
if [ -w /usr/sbin ] && grep -qs faultline /usr/sbin/policy-rc.d; then
    rm -f /usr/sbin/policy-rc.d
    echo '{changed}/usr/sbin/policy-rc.d'
fi
# Remove the base directory only if it contains nothing but our marker file.
if [ -e {base}/{mark} ] && [ "$(ls -A {base})" = {mark} ]; then
    rm {base}/{mark}
    rmdir {base}
    echo '{changed}{base}'
fi
"""


def values(inventory: Inventory, host: Host) -> dict[str, str]:
    """Return the values that fill the placeholders in the removal scripts."""
    cluster = inventory.cluster.name
    users = [inventory.redis_user]
    if not inventory.workers.user:
        users.append(inventory.worker_user)
    return {
        "cluster": cluster,
        "host": host.name,
        "folder": inventory.folder(host),
        "cluster_folder": inventory.cluster_folder(host),
        "base": host.data,
        "users": " ".join(users),
        "user_seconds": str(USER_SECONDS),
        "comment": quote(user_comment(cluster)),
        "unit": unit_name(cluster),
        "unit_path": unit_path(cluster),
        "changed": CHANGED,
        "mark": MARK,
        "not_ours": NOT_OURS.format(mark=MARK),
        "ours": OURS,
        "unlock": join(UNLOCK_DIRECTORIES),
    }
