"""Start supervisord if it is down, and restart the programs whose files have changed.

Each file's `notify` field lists the programs that read the file. Provisioning records their names
in run/pending/ before changing the file, and clears each name once that program has restarted. If a
run is interrupted in between, the next run performs the remaining restarts.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TypeGuard

from provision.agent.data_files import ExplainFailure
from provision.agent.faults.engine import EndFaults
from provision.agent.programs.lifecycle import (
    DeferPrograms,
    KillPrograms,
    RestartPrograms,
    StartPrograms,
)
from provision.agent.programs.supervisord import short_name
from provision.agent.programs.terminate import TerminateAll
from provision.agent.protocol import EXTRA_WORKERS
from provision.agent.supervisord_setup import AwaitSupervisord, UpdatePrograms
from provision.host.facts import Facts
from provision.host.layout import SCALER
from provision.host.operations import Action, Command, NoOp
from provision.host.supervisord import worker_groups

#: Pending, like the name of a program, after a change that requires a reload of supervisord.
RELOAD = "reload"
#: Pending after a change to programs.conf.
UPDATE = "update"

REDIS = "redis"
DRIVER = "driver"
REPAIR = "repair"
WORKERS = worker_groups.WORKERS
SENTINEL = "sentinel"
RESTART_ORDER = (SENTINEL, REDIS, DRIVER, REPAIR, WORKERS)
#: The states of a program that is down. After a long crash loop, BACKOFF can last for hours.
STOPPED = {"STOPPED", "EXITED", "FATAL", "BACKOFF"}
#: A shell command that has no effect.
DO_NOTHING = ":"


def supervisorctl(folder: str) -> str:
    """Return the supervisorctl command for a host. It must be run there as root."""
    return f"{folder}/env/bin/supervisorctl -c {folder}/etc/supervisord.conf"


def terminate(folder: str, users: list[str], *, now: bool = False) -> Command:
    """Return a command that stops all processes of the host whose data directory is `folder`.

    If `now` is set, the command uses SIGKILL, so Redis has no chance to save its data.
    """
    return Command(f"stop the processes in {folder}", request=TerminateAll(users=users, now=now))


def stop_to_restart(
    folder: str, users: list[str], programs: list[str], *, now: bool = False
) -> Command:
    """Like `terminate`, but also report that `programs` will be started again."""
    stop = terminate(folder, users, now=now)
    groups = tuple(program_groups(programs))
    return replace(stop, reason=f"{stop.reason}, to restart {', '.join(groups)}", restarts=groups)


def kill(*names: str) -> Command:
    """Return a command that kills programs and keeps supervisord from restarting them."""
    return Command(f"stop {', '.join(program_groups(names))}", request=KillPrograms(names=names))


def defer(seconds: Mapping[str, float]) -> Command:
    """Return a command that makes programs wait for their turn the next time they start."""
    reason = f"make {', '.join(seconds)} wait for earlier programs"
    return Command(reason, request=DeferPrograms(seconds=seconds), is_bookkeeping=True)


def supervised(
    facts: Facts,
    folder: str,
    users: list[str],
    programs: list[str],
    unit: str | None,
    save_redis: str = DO_NOTHING,
    user_programs: Collection[str] = (),
    updated: Collection[str] | None = None,
) -> Iterator[Action]:
    """Start or reload supervisord, and start or restart `programs` as needed.

    - `users`: the users whose leftover processes must be stopped if supervisord has died.
    - `unit`: supervisord's systemd unit, or None if it runs as a standalone daemon.
    - `save_redis`: a command to run before anything that might restart Redis.
    - `user_programs`: the programs that may exit at first. Their readiness is checked later.
    - `updated`: the result of `updated_sections` for programs.conf, or None if it is unknown.
    """
    supervisord = _Supervisord(folder, programs, unit, save_redis, user_programs)

    if facts.programs is None:
        # supervisord is down. If it was killed, it may have left programs running, such as a
        # Redis server that still holds the Redis port.
        has_run_before = f"{folder}/run" in facts.paths or facts.has_lost_supervisord
        if has_run_before:
            yield terminate(folder, users)
        yield supervisord.start()
    elif RELOAD in facts.pending:
        yield supervisord.reload()
    else:
        yield from _update_programs(supervisord, facts, facts.programs, updated)


def _update_programs(
    supervisord: _Supervisord,
    facts: Facts,
    states: Mapping[str, str],
    changed_sections: Collection[str] | None,
) -> Iterator[Action]:
    """Bring the programs of a running supervisord up to date.

    `states` has the current state of each program. `changed_sections` has the sections of
    programs.conf that have changed, or is None if they are unknown.
    """
    missing = [name for name in supervisord.programs if name not in states]
    stopped = [name for name in supervisord.programs if states.get(name) in STOPPED]
    if not (facts.pending or missing or stopped):
        yield NoOp("supervisord and its programs are running")
        return

    has_new_config = UPDATE in facts.pending
    outdated_groups = facts.pending.intersection(supervisord.groups)

    # Apply programs.conf. This may restart some of the outdated groups.
    restarted_groups: set[str] = set()
    if has_new_config and only_resizes(changed_sections):
        yield supervisord.resize(changed_sections)
    elif has_new_config or missing:
        restarted_groups = _restarted_by_update(facts, outdated_groups, changed_sections)
        yield supervisord.update(changed_sections, states.keys(), must_restart=restarted_groups)

    # Restart the remaining outdated groups.
    for group in _in_restart_order(outdated_groups - restarted_groups):
        yield supervisord.restart(group)

    # Start the stopped programs that were not part of a restart.
    for name in stopped:
        if _group(name) not in outdated_groups:
            yield supervisord.start_program(name)


def _restarted_by_update(
    facts: Facts, outdated_groups: Collection[str], changed_sections: Collection[str] | None
) -> set[str]:
    """Return the outdated groups that need no separate restart after programs.conf is applied.

    supervisord restarts every group whose section of the file has changed, and a second restart
    would cause a second outage. Only faultline's built-in groups are considered.
    """
    if changed_sections is None:  # the changes are unknown
        return set()

    built_in_groups = set(RESTART_ORDER)
    restarted_groups = built_in_groups.intersection(outdated_groups, changed_sections)

    # If the workers are spread over several sections, some of those sections may be unchanged.
    old_sections = sections(facts.programs_conf)
    if any(worker_groups.is_added(section) for section in old_sections):
        restarted_groups.discard(WORKERS)
    return restarted_groups


def _in_restart_order(groups: Collection[str]) -> list[str]:
    """Sort groups of programs. The user's programs come last, in alphabetical order."""
    built_in = [group for group in RESTART_ORDER if group in groups]
    others = sorted(group for group in groups if group not in RESTART_ORDER)
    return built_in + others


@dataclass(frozen=True)
class _Supervisord:
    """Builds the commands that control a host's supervisord. See `supervised` for the fields."""

    folder: str
    programs: Sequence[str]
    unit: str | None
    save_redis: str
    user_programs: Collection[str]

    @property
    def groups(self) -> tuple[str, ...]:
        return tuple(program_groups(self.programs))

    def start(self) -> Command:
        """Return a command that starts supervisord, and waits until it responds."""
        if self.unit:
            command = (
                f"systemctl daemon-reload && systemctl enable --quiet {self.unit}"
                " && sync -f /etc/systemd/system"  # or a hard reset could lose the new link
                f" && systemctl restart {self.unit}"
            )
            return self._restart_of_all("start supervisord", command, AwaitSupervisord())

        launcher = f"{self.folder}/env/bin/python -I -m provision.agent.logout {self.folder}"
        start = AwaitSupervisord(start=f"cd {self.folder} && {launcher}")
        return self._restart_of_all("start supervisord", "", start)

    def reload(self) -> Command:
        """Return a command that restarts supervisord and all of its programs."""
        if self.unit:
            reload = f"systemctl daemon-reload && systemctl restart {self.unit}"
        else:
            # Give the old server time to close its socket, or we could mistake it for the new one.
            reload = f"{supervisorctl(self.folder)} reload && sleep 0.2"

        reason = _with_restarts("reload supervisord", self.groups)
        return self._restart_of_all(reason, f"{self.save_redis} && {reload}", AwaitSupervisord())

    def _restart_of_all(self, reason: str, command: str, wait: AwaitSupervisord) -> Command:
        return Command(
            reason,
            command,
            wait,
            cleanup=f"rm -rf {self.folder}/run/pending",
            diagnosis=ExplainFailure(program="supervisord"),
            restarts=self.groups,
        )

    def resize(self, worker_sections: Collection[str]) -> Command:
        """Return a command that adds or removes groups of workers, and restarts nothing."""
        workers = self._programs_in(WORKERS)
        return Command(
            f"change the number of workers to {len(workers)}",
            request=UpdatePrograms(only=list(worker_sections)),
            cleanup=self._clear_pending(UPDATE),
        )

    def update(
        self,
        changed_sections: Collection[str] | None,
        existing_programs: Iterable[str],
        must_restart: Collection[str],
    ) -> Command:
        """Return a command that applies programs.conf.

        - `changed_sections`: the sections of the file that have changed, or None if unknown.
        - `existing_programs`: the programs that supervisord has now.
        - `must_restart`: the groups to restart even if supervisord sees no change in them.
        """
        if changed_sections is None:
            changed_groups = self.groups
        else:
            changed_groups = tuple(group for group in self.groups if group in changed_sections)

        # The message leaves out new groups, because they start for the first time.
        existing_groups = program_groups(existing_programs)
        restarted_groups = [group for group in changed_groups if group in existing_groups]
        reason = _with_restarts("update programs", restarted_groups)

        return Command(
            reason,
            self.save_redis,
            UpdatePrograms(must_restart=sorted(must_restart)),
            cleanup=self._clear_pending(*must_restart, UPDATE),
            restarts=changed_groups,
        )

    def restart(self, group: str) -> Command:
        """Return a command that restarts the programs in `group`."""
        names = self._programs_in(group)

        # The user's programs may exit at first, so their readiness is checked later.
        awaited = [] if group in self.user_programs else names
        request = RestartPrograms(names=names, awaited=awaited)

        # The scaler's extra workers read the same files as the regular workers, so they are
        # outdated too. Stopping them is enough, because the scaler starts them again if needed.
        if group == WORKERS and SCALER in self.programs:
            request.stop_group = EXTRA_WORKERS

        reason = f"restart {WORKERS}:*" if group == WORKERS else f"restart {group}"
        return Command(
            reason,
            self.save_redis if group == REDIS else "",
            request,
            cleanup=self._clear_pending(group),
            diagnosis=self._diagnosis(names[0]),
            restarts=(group,),
        )

    def start_program(self, name: str) -> Command:
        awaited = [] if name in self.user_programs else [name]
        return Command(
            f"start {name}",
            request=StartPrograms(names=[name], awaited=awaited),
            diagnosis=self._diagnosis(name),
            restarts=(_group(name),),
        )

    def _diagnosis(self, program: str) -> ExplainFailure:
        is_redis = program == REDIS and program not in self.user_programs
        return ExplainFailure(program=short_name(program), is_redis=is_redis)

    def _programs_in(self, group: str) -> list[str]:
        return [name for name in self.programs if _group(name) == group]

    def _clear_pending(self, *names: str) -> str:
        return shlex.join(["rm", "-f", *(f"{self.folder}/run/pending/{name}" for name in names)])


def no_stale_faults(facts: Facts) -> Iterator[Action]:
    """Heal any fault that has lost its expiry timer or is keeping a program stopped.

    Starting a single program heals the fault that stopped it. Starting supervisord does not, so
    provisioning has to heal those faults explicitly.
    """
    leftovers = [fault for fault in facts.faults if fault.stale or fault.keeps_down]
    if not leftovers:
        yield NoOp("no leftover faults")
        return

    ids = sorted(fault.id for fault in leftovers)
    reason = f"heal leftover faults: {', '.join(ids)}"
    yield Command(reason, request=EndFaults(ids=ids, wait=False))


def program_groups(programs: Iterable[str]) -> list[str]:
    """Return the names of the programs, with all the workers combined into `workers`."""
    return list(dict.fromkeys(map(_group, programs)))


def sections(config: str) -> dict[str, list[str]]:
    """Return the settings of each program in a programs.conf file, without comments."""
    settings: dict[str, list[str]] = {}
    current_section: list[str] = []
    for line in config.splitlines():
        if heading := re.fullmatch(r"\[\w+:(?P<name>.+)\]", line):
            current_section = []
            settings[heading["name"]] = current_section
        elif line and not line.startswith(";"):
            current_section.append(line)
    return settings


def has_read_programs_conf(facts: Facts) -> bool:
    """Return False if supervisord is known to be running with another version of the file."""
    if UPDATE in facts.pending:
        return False
    return worker_groups.are_loaded(sections(facts.programs_conf), facts.programs)


def updated_sections(old_config: str, new_config: str) -> list[str]:
    """Return the sections that differ between two versions of programs.conf.

    The result includes `workers` if any group of existing workers has changed.
    """
    old = sections(old_config)
    new = sections(new_config)
    updated = [name for name in new | old if old.get(name) != new.get(name)]

    in_both = [name for name in updated if name in old and name in new]
    if any(worker_groups.is_added(name) for name in in_both):
        updated.append(WORKERS)
    return updated


def only_resizes(updated: Collection[str] | None) -> TypeGuard[Collection[str]]:
    """Return True if an update only adds or removes groups of workers, and so restarts nothing."""
    if not updated:
        return False
    return all(worker_groups.is_added(name) for name in updated)


def _with_restarts(reason: str, names: Collection[str]) -> str:
    return f"{reason} and restart {', '.join(names)}" if names else reason


def _group(name: str) -> str:
    """Return a program's group name, such as `workers` for `workers:worker-0`."""
    return name.partition(":")[0]
