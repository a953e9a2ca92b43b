"""Provisioning operations, which compare a host's facts with its desired state.

Each operation yields the actions needed to reach that state, or a NoOp if there is nothing to do.
It raises PreconditionError if the host does not meet its requirements. Operations have no side
effects and do not read the clock, so the same code serves `--check`, real runs and unit tests.
Actions are plain data, so `--check` can print them and tests can compare them.
"""

from __future__ import annotations

import hashlib
import shlex
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Any

from faultline_common.reporting.exit_codes import ProvisionError
from faultline_common.reporting.formats import format_list
from provision import system_programs
from provision.agent.environments import InstallEnvironment, RemoveUnusedEnvironments
from provision.agent.protocol import Request
from provision.connect.placement import MARK
from provision.host.facts import Facts
from provision.software.wheels import Bundle

# Serializes changes by hosts that share a machine. Locking an existing directory avoids leaving a
# lock file behind.
MACHINE_LOCK_PATH = "/var/lib"
MACHINE_LOCK = f"flock {MACHINE_LOCK_PATH}"
MOVE_IT = "Move it out of the way and try again."
APT_SECONDS = 600
# apt waits for the dpkg lock, but not for its list and archive locks, which a daily update can hold
# for minutes.
APT = """
apt() {
    polls=0
    until errors=$(apt-get -q -o DPkg::Lock::Timeout=300 -o Acquire::Retries=2 "$@" 2>&1); do
        polls=$((polls + 1))
        case $errors in *'Could not get lock'*) [ $polls -lt 240 ] && sleep 1 && continue ;; esac
        echo "$errors" >&2
        return 1
    done
}
"""
APT_INSTALL = """
export DEBIAN_FRONTEND=noninteractive
policy=/usr/sbin/policy-rc.d
# Keep Debian from starting a stock service, now or at the next boot, on a port that ours will use.
if [ ! -e $policy ] || grep -qs 'faultline' $policy; then
    printf '#!/bin/sh\\n# faultline: no service starts meanwhile\\nexit 101\\n' >$policy
    chmod 755 $policy
    trap 'rm -f $policy' EXIT
fi
enabled() {{
    ls -d /etc/rc[2-5].d/S* /etc/systemd/system/multi-user.target.wants/* \\
        /etc/systemd/system/sockets.target.wants/* 2>/dev/null
}}
before=$(enabled)
apt update && apt install -y --no-install-recommends {names}
result=$?
enabled | grep -vxF -e "$before" | xargs -r rm -f
exit $result
"""
# The group may still exist if the user was removed manually. setsid lets useradd finish even if
# the script is killed, which could otherwise leave a user without a group.
CREATE_USER = """
id -u {name} >/dev/null 2>&1 && exit 0
group=--user-group
if line=$(getent group {name}); then
    group='--gid {name}'
    if [ -n "${{line##*:}}" ]; then
        echo "The group {name} already exists and has members (${{line##*:}})." \\
            'Remove it with `groupdel {name}`.' >&2
        exit 1
    fi
fi
setsid useradd --system $group --no-create-home --home-dir /nonexistent --shell /usr/sbin/nologin \\
    --comment {comment} {name}
"""


@dataclass(frozen=True)
class NoOp:
    """A check that found nothing to change. If `is_note` is set, the user is told the reason."""

    reason: str
    is_note: bool = False


@dataclass(frozen=True)
class Step:
    """A heading for the actions that follow it.

    A brief report sums up routine actions with the name of their step. Writing a file and
    restarting a program are always routine. Any other command is listed, because it may move data
    or undo what a user has done, unless its step says otherwise.
    """

    name: str
    #: Whether the step's commands only create users, directories and files.
    is_routine: bool = False
    #: Whether the step changes the machine itself, which is worth listing even for a new host.
    changes_machine: bool = False
    #: The program, if any, that needs this step after each restart. The step is then routine.
    follows_restart_of: str | None = None


@dataclass(frozen=True)
class Command:
    """Work to do on the host: a shell `command`, a `request` to its agent, and a shell `cleanup`.

    Each part is optional, and only runs if those before it have succeeded. If one fails, the reply
    to `diagnosis` is added to the error.

    `timeout` is in seconds. Set `outside` for a command that needs network access beyond the
    cluster, and must work without Python. `restarts` lists the programs that the work starts or
    restarts. Set `is_quick` if it can share a round trip with other actions.
    """

    reason: str
    command: str = ""
    request: Request[Any] | None = None
    cleanup: str = ""
    diagnosis: Request[str] | None = None
    outside: bool = False
    timeout: float = 300  # generous, because emulated machines are very slow
    notify: tuple[str, ...] = ()
    restarts: tuple[str, ...] = ()
    is_quick: bool = False
    is_bookkeeping: bool = False  # see WriteFile


@dataclass(frozen=True)
class WriteFile:
    """A file to write. If `secret` is set, its content is never shown, even with `--diff`.

    If `is_bookkeeping` is set, the write has no effect on the host, and is not counted as a change.
    `user` is the user who controls the file's directory, and as whom it is read and written. A file
    that `is_shipped` travels in its program's shipment, and is written when the program restarts.
    It has no `path` if there is nothing to diff.
    """

    reason: str
    path: str
    content: bytes
    owner: str = "root"
    group: str = "root"
    mode: int = 0o644
    secret: bool = False
    notify: tuple[str, ...] = ()
    is_bookkeeping: bool = False
    user: str = "root"
    is_shipped: bool = False


Change = Command | WriteFile
Action = Step | NoOp | Change


class PreconditionError(ProvisionError):
    """The host cannot be provisioned in its current state."""


def locked(script: str) -> str:
    """Return a command that runs `script` while it holds the machine's lock."""
    return f"{MACHINE_LOCK} sh -c {shlex.quote(script)}"


def packages(facts: Facts) -> Iterator[Action]:
    """Install the Debian packages for any missing programs, without starting their services.

    If packages cannot be installed automatically, raise PreconditionError with the command to run.
    """
    if not facts.missing:
        yield NoOp("all programs are installed")
        return
    if not facts.may_install:
        raise PreconditionError(system_programs.refusal(facts.package_manager, facts.missing))

    yield _apt_install(system_programs.packages(facts.package_manager, facts.missing))


def debian_packages(facts: Facts, names: Iterable[str], *, may_install: bool) -> Iterator[Action]:
    """Install the `packages` of the user's programs, or raise PreconditionError if we may not."""
    missing = sorted(set(names) - facts.packages)
    if not missing:
        yield NoOp("all packages are installed")
    elif facts.package_manager != "apt-get":
        raise PreconditionError(
            f"Cannot check for {format_list(missing)}, because `packages` requires apt. Install"
            " the software yourself, and remove the setting."
        )
    elif not may_install:
        raise PreconditionError(
            "Your programs need packages that this machine lacks. Local hosts share it with you, so"
            f" run `apt-get install {' '.join(missing)}` as root, which may start services."
        )
    else:
        yield _apt_install(missing)


def _apt_install(names: list[str]) -> Command:
    script = APT + APT_INSTALL.format(names=" ".join(names))
    return Command(f"install {', '.join(names)}", locked(script), outside=True, timeout=APT_SECONDS)


def cluster_user(facts: Facts, name: str, comment: str) -> Iterator[Action]:
    """Create a system user, tagged with `comment` so that it is removed with the cluster.

    Raises PreconditionError if the user exists with a different comment, which means that someone
    else created it.
    """
    if name == "root":
        yield NoOp("root is the only user here")
        return

    user = facts.users.get(name)
    if user is None:
        script = CREATE_USER.format(name=name, comment=shlex.quote(comment))
        yield Command(f"create user {name}", locked(script), is_quick=True)
    elif user.comment == comment:
        yield NoOp(f"user {name} exists")
    else:
        raise PreconditionError(
            f"The user {name} already exists and was not created by faultline (its comment is"
            f' "{user.comment}", not "{comment}"). Choose another cluster name, or remove the user.'
        )


def existing_user(facts: Facts, name: str) -> Iterator[Action]:
    """Check that an externally managed user exists and is not root."""
    if name not in facts.users:
        raise PreconditionError(
            f'[workers] user "{name}" does not exist on this host. Create the user, or remove the'
            " setting to have one created for you."
        )
    if facts.users[name].uid == "0":
        raise PreconditionError(
            f'[workers] user "{name}" has UID 0 on this host, but workers must not run as root.'
            " Choose another user, or remove the setting."
        )
    yield NoOp(f"user {name} exists")


def base_folder(facts: Facts, path: str) -> Iterator[Action]:
    """Create the base directory for all clusters, and mark it so that `destroy` can remove it.

    Raises PreconditionError if non-root users could replace the directory.
    """
    if facts.exposed:
        raise PreconditionError(_unsafe_base_message(facts, path))

    current = facts.paths.get(path)
    if current is None:
        yield Command(f"create {path}", locked(_create_base_script(facts, path)), is_quick=True)
        return

    is_ours = current.kind == "directory" and f"{path}/{MARK}" in facts.paths
    if is_ours:
        yield from directory(facts, path, "root", "root", _base_mode(facts))
    else:
        yield NoOp(f"{path} exists")


def _unsafe_base_message(facts: Facts, path: str) -> str:
    exposed = sorted(facts.exposed)
    arguments = shlex.join(exposed)
    fix = f"chmod go-w {arguments}"
    if facts.is_root:
        fix = f"chown root {arguments} && {fix}"

    return (
        f"The data directory {path} is unsafe, because non-root users can write to"
        f" {', '.join(exposed)} and could plant symlinks there. If they do not need to, run"
        f" `{fix}`. Otherwise, set `data` to another directory."
    )


def cluster_folder(facts: Facts, base: str, path: str, kind: str = "") -> Iterator[Action]:
    """Create a cluster's directory and write `kind` to its marker file.

    This also creates the shared `base` directory, in case it was just removed when another cluster
    was destroyed.
    """
    is_missing = path not in facts.paths
    for action in marked_folder(facts, path, kind):
        if is_missing and isinstance(action, Command):
            script = f"{_create_base_script(facts, base)} && {action.command}"
            yield replace(action, command=locked(script))
        else:
            yield action


def marked_folder(facts: Facts, path: str, content: str = "") -> Iterator[Action]:
    """Create a directory with a marker file, which allows `destroy` to remove it.

    Raises PreconditionError if the directory exists and was not created by provisioning.
    """
    marker = f"{path}/{MARK}"
    if path in facts.foreign:
        raise PreconditionError(
            f"{path} already exists and was not created by faultline (it has no {MARK} file, or"
            " another user controls it). Move it out of the way, or choose another `data` directory"
            " or cluster name. If it is this cluster's, run"
            f" `chown root {shlex.quote(path)} && touch {shlex.quote(marker)}`."
        )

    if path in facts.paths:
        yield from directory(facts, path, "root", "root", 0o755)
        yield from file(facts, marker, content.encode())
        return

    # Create the marker in the same command, so that the directory is never left without it.
    create = _directory_command(facts, path, "root", "root", 0o755)
    write_marker = f"printf %s '{content}' >{marker} && chmod 644 {marker}"
    yield Command(f"create {path}", f"{create} && {write_marker}", is_quick=True)


def _base_mode(facts: Facts) -> int:
    return 0o755 if facts.is_root else 0o700


def _create_base_script(facts: Facts, base: str) -> str:
    """Return a script that creates and marks the base directory, unless it exists."""
    create = f"mkdir -p {base} && chmod {_base_mode(facts):o} {base} && touch {base}/{MARK}"
    script = f"{{ [ -d {base} ] || {{ {create}; }}; }}"
    if facts.is_root:
        return script

    # Without root, the parent may be world-writable, so check that nobody else got there first.
    return f"{script} && [ -O {base} ] && [ ! -L {base} ]"


def directory(
    facts: Facts, path: str, owner: str, group: str, mode: int, *, notify: tuple[str, ...] = ()
) -> Iterator[Action]:
    """Ensure that a directory exists with the given owner and mode.

    The programs in `notify` are restarted if the directory was missing or inaccessible.
    """
    current = facts.paths.get(path)
    command = _directory_command(facts, path, owner, group, mode)

    if current is None:
        yield Command(f"create {path}", command, notify=notify, is_quick=True)
    elif current.kind != "directory":
        raise PreconditionError(f"{path} exists but is not a directory. {MOVE_IT}")
    elif current.has_permissions(owner, group, mode):
        yield NoOp(f"{path} is up to date")
    else:
        was_usable = current.allows(owner, group, mode)
        restarts = () if was_usable else notify
        yield Command(f"set the owner and mode of {path}", command, notify=restarts, is_quick=True)


def _directory_command(facts: Facts, path: str, owner: str, group: str, mode: int) -> str:
    """Return a command that creates a directory if necessary, and sets its owner and mode."""
    owner_options = f" -o {owner} -g {group}" if facts.is_root else ""
    # With fewer than five digits, the mode would not clear a directory's setgid bit.
    return f"install -d{owner_options} -m {mode:05o} {shlex.quote(path)}"


def file(
    facts: Facts,
    path: str,
    content: bytes | Callable[[], bytes],
    *,
    sha256: str | None = None,
    owner: str = "root",
    group: str = "root",
    mode: int = 0o644,
    secret: bool = False,
    notify: tuple[str, ...] = (),
) -> Iterator[Action]:
    """Ensure that a file has the given content, owner and mode.

    For secrets, pass a function as `content` along with the expected `sha256`. The function is
    called only if the file needs to be written, so the secret is not fetched unnecessarily.
    """
    if isinstance(content, bytes):
        sha256 = hashlib.sha256(content).hexdigest()

    current = facts.paths.get(path)
    if current and current.kind == "directory":
        raise PreconditionError(f"{path} is a directory, not a file. {MOVE_IT}")

    if current is None or not current.has_content(sha256):
        reason = f"change {path}" if current else f"create {path}"
        data = content if isinstance(content, bytes) else content()
        yield WriteFile(reason, path, data, owner, group, mode, secret, notify)
    elif not current.has_permissions(owner, group, mode):
        command = _permissions_command(facts, path, owner, group, mode)
        was_usable = current.allows(owner, group, mode)
        restarts = () if was_usable else notify
        yield Command(f"set the owner and mode of {path}", command, notify=restarts, is_quick=True)
    else:
        yield NoOp(f"{path} is up to date")


def is_file_current(facts: Facts, path: str, content: bytes) -> bool:
    """Return True if a file has `content`, and the default owner and mode."""
    return all(isinstance(action, NoOp) for action in file(facts, path, content))


def _permissions_command(facts: Facts, path: str, owner: str, group: str, mode: int) -> str:
    quoted = shlex.quote(path)
    chmod = f"chmod {mode:o} {quoted}"
    if not facts.is_root:
        return chmod
    return f"chown {owner}:{group} {quoted} && {chmod}"


def link(facts: Facts, path: str, target: str) -> Iterator[Action]:
    """Point a symlink at `target`, atomically replacing any existing link."""
    current = facts.paths.get(path)
    if current and current.kind == "directory":
        raise PreconditionError(f"{path} is a directory, not a link. {MOVE_IT}")
    if current and current.target == target:
        yield NoOp(f"{path} points to {target}")
        return

    new = f"{path}.new"
    yield Command(f"point {path} to {target}", f"ln -sfn {target} {new} && mv -fT {new} {path}")


def quarantine_data(path: str) -> Iterator[Action]:
    """Move corrupt Redis data aside, so that Redis can start without it."""
    yield Command(
        f"set the damaged {path} aside (Redis will start empty and recover from its peers)",
        f"[ ! -e {path} ] || mv -T {path} {path}.damaged-$(date +%Y%m%d-%H%M%S)",
    )


def environment(
    facts: Facts, bundle: Bundle, folder: str, upload_folder: str, *, notify: tuple[str, ...] = ()
) -> Iterator[Action]:
    """Install a Python environment below `folder`, unless it is already there and intact."""
    name = bundle.name
    target = f"{folder}/{name}"
    if facts.environments.get(name):
        yield NoOp(f"{target} is installed")
        return

    installer = f"{upload_folder}/{name}.pyz"
    yield WriteFile(f"upload the Python environment {name}", installer, bundle.content)

    install = InstallEnvironment(python=facts.python_path, installer=installer, target=target)
    reason = f"reinstall {target}" if name in facts.environments else f"install {target}"
    yield Command(reason, request=install, notify=notify)


def unused_environments(
    facts: Facts, current: str, linked: Collection[str] = ()
) -> Iterator[Action]:
    """Remove Python environments that are not used by any host or process.

    `current` is the name of the host's own environment, and `linked` has the names of its programs'
    environments. The facts may be out of date, so the removal command checks again on the host
    before it deletes anything.
    """
    if facts.stale:
        # The host has changed since the facts were gathered, so an environment that was in use
        # then may be unused now.
        candidates = frozenset(facts.environments) - {current, *linked}
    else:
        candidates = facts.unused_environments
    if not candidates:
        yield NoOp("no unused environments")
        return

    yield Command("remove unused environments", request=RemoveUnusedEnvironments())


def port_is_free(facts: Facts, folder: str, port: int, key: str = "port") -> Iterator[Action]:
    """Raise PreconditionError if an unrelated process is listening on `port`.

    A process is unrelated if it is running outside the host's directory, `folder`. `key` is the
    [redis] setting to mention in the error.
    """
    for listener in facts.listeners:
        if listener.port == port and not listener.runs_in(folder):
            raise PreconditionError(
                f"Port {port} on {listener.address} is already in use by {listener.process}. Stop"
                f" that process, or change [redis] {key}."
            )
    yield NoOp(f"port {port} is available")
