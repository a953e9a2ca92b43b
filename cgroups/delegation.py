"""Find the cgroup that systemd has delegated to a cluster, starting a unit for it if necessary.

systemd owns the cgroup tree, and allows other programs to create groups only inside a unit that has
`Delegate=` set. It also decides where that unit's cgroup is, so we ask instead of guessing.

A host that has a machine to itself runs in `faultline-CLUSTER.service`. Local hosts have no such
service, so they share a transient one, `faultline-CLUSTER.groups.service`. It only runs `sleep`,
because systemd removes a unit's cgroup when the last process in it exits.

See https://systemd.io/CGROUP_DELEGATION/.
"""

from __future__ import annotations

import subprocess
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from cgroups import scopes
from cgroups.hierarchy import GroupError
from faultline_common.waiting import attempts

#: This directory exists if the machine was booted with systemd. See sd_booted(3).
BOOTED = Path("/run/systemd/system")
#: How long to wait for systemd, which does not answer while it reloads.
ANSWER_SECONDS = 60.0
#: How long to repeat a query that fails, as queries do during `systemctl daemon-reexec`.
RECONNECT_SECONDS = 10.0
POLL_SECONDS = 0.1


class Unit(NamedTuple):
    """A systemd unit. `cgroup` is relative to the root cgroup, and is "" if the unit has none."""

    name: str
    cgroup: str
    is_starting: bool


def is_required() -> bool:
    """Return True if systemd manages this machine's cgroups, and can see our processes."""
    return BOOTED.is_dir() and scopes.shares_pids_with_systemd()


def transient_unit(cluster: str) -> str:
    return f"faultline-{cluster}.groups.service"


def find(cluster: str) -> Unit | None:
    """Return the running unit that holds the cluster's groups, or None if there is none."""
    for unit in _show(f"faultline-{cluster}.service", transient_unit(cluster)):
        # Groups inside a unit that is starting could keep systemd from placing its process.
        if unit.cgroup and not unit.is_starting:
            return unit
    return None


def start(cluster: str) -> None:
    """Start the cluster's transient unit, and wait until it is running."""
    name = transient_unit(cluster)
    try:
        _run(
            "systemd-run",
            f"--unit={name}",
            f"--description=faultline cluster {cluster}: cgroups",
            "--collect",
            "--property=Type=exec",
            "--property=Delegate=cpu",
            "--property=TasksMax=infinity",
            "sleep",
            "infinity",
        )
    except GroupError:
        # A host's programs all start at once, so another one may have created the unit first.
        if not _await_start(name):
            raise


def stop(cluster: str) -> None:
    """Stop the cluster's transient unit, which makes systemd remove the unit and its cgroup."""
    name = transient_unit(cluster)
    try:
        _run("systemctl", "stop", name)
    except GroupError:
        # Hosts are destroyed in parallel, so another one may have stopped the unit first.
        (unit,) = _show(name)
        if unit.cgroup:
            raise


def _await_start(name: str) -> bool:
    """Wait for a unit that may be starting, and return True if it is running."""
    for _ in attempts(ANSWER_SECONDS, POLL_SECONDS):
        (unit,) = _show(name)
        if not unit.is_starting:
            return bool(unit.cgroup)
    return False


def _show(*names: str) -> list[Unit]:
    """Ask systemd for the state of each unit. If the query fails, keep trying for a while."""
    command = ("systemctl", "show", "--property=Id,ControlGroup,ActiveState,Job", *names)
    for _ in attempts(RECONNECT_SECONDS, POLL_SECONDS):
        with suppress(GroupError):
            return _parse(_run(*command))
    return _parse(_run(*command))


def _parse(output: str) -> list[Unit]:
    """Parse the output of `systemctl show`, which has a paragraph of properties for each unit."""
    return [_parse_unit(paragraph) for paragraph in output.strip().split("\n\n")]


def _parse_unit(paragraph: str) -> Unit:
    """Parse one unit's NAME=VALUE lines from `systemctl show`."""
    properties = dict(line.split("=", 1) for line in paragraph.splitlines())
    state = properties["ActiveState"]
    # A unit stays inactive while the job that starts it is waiting in systemd's queue.
    is_queued = state == "inactive" and bool(properties.get("Job"))
    return Unit(
        name=properties["Id"],
        cgroup=properties.get("ControlGroup", ""),
        is_starting=is_queued or state == "activating",
    )


def _run(*command: str) -> str:
    """Run one of systemd's programs and return its output. Raises GroupError if it fails."""
    try:
        done = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=ANSWER_SECONDS,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise _failure(command[0], str(error)) from error
    if done.returncode:
        raise _failure(command[0], done.stderr.strip())
    return done.stdout


def _failure(program: str, reason: str) -> GroupError:
    return GroupError(
        f"Cannot manage the cluster's cgroups, because {program} failed. Run `systemctl status` to"
        f" check that systemd is working. The error was: {reason}"
    )
