"""Start supervisord if it is down, and restart the programs whose files have changed.

Each file's `notify` field lists the programs that read the file. Provisioning records their names
in run/pending/ before changing the file, and clears each name once that program has restarted. If a
run is interrupted in between, the next run performs the remaining restarts.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace

from provision.agent.faults.engine import EndFaults
from provision.agent.programs.deferral import DeferPrograms
from provision.agent.programs.lifecycle import KillPrograms, RestartPrograms, StartPrograms
from provision.agent.programs.terminate import TerminateAll
from provision.agent.protocol import EXTRA_WORKERS
from provision.connect import agent
from provision.host import worker_groups
from provision.host.facts import Facts, redis_failure
from provision.host.layout import SCALER
from provision.host.operations import Action, Command, NoOp

RELOAD, UPDATE = "reload", "update"  # supervisord.conf changed; programs.conf changed
REDIS = "redis"
DRIVER = "driver"
REPAIR = "repair"
WORKERS = worker_groups.WORKERS
SENTINEL = "sentinel"
RESTART_ORDER = (SENTINEL, REDIS, DRIVER, REPAIR, WORKERS)
#: The states of a program that is down. After a long crash loop, BACKOFF can last for hours.
STOPPED = {"STOPPED", "EXITED", "FATAL", "BACKOFF"}
START_SECONDS = 60  # Python takes seconds to start on an emulated machine
#: A Python program that connects to a Unix socket.
CONNECT = "import socket, sys; socket.socket(socket.AF_UNIX).connect(sys.argv[1])"


def supervisorctl(folder: str) -> str:
    """Return the supervisorctl command for a host. It must be run there as root."""
    return f"{folder}/env/bin/supervisorctl -c {folder}/etc/supervisord.conf"


def terminate(python: str, folder: str, users: list[str], *, now: bool = False) -> Command:
    """Return a command that stops all processes of the host whose data directory is `folder`.

    If `now` is set, the command uses SIGKILL, so Redis has no chance to save its data. `python` is
    a shell expression for the interpreter.
    """
    command, stdin = agent.with_own_copy(python, folder, TerminateAll(users=users, now=now))
    return Command(f"stop the processes in {folder}", command, stdin)


def stop_to_restart(
    python: str, folder: str, users: list[str], programs: list[str], *, now: bool = False
) -> Command:
    """Like `terminate`, but also report that `programs` will be started again."""
    stop = terminate(python, folder, users, now=now)
    groups = tuple(program_groups(programs))
    return replace(stop, reason=f"{stop.reason}, to restart {', '.join(groups)}", restarts=groups)


def kill(folder: str, *names: str) -> Command:
    """Return a command that kills programs and keeps supervisord from restarting them."""
    reason = f"stop {', '.join(program_groups(names))}"
    return Command(reason, agent.shell_command(folder, KillPrograms(names=names)))


def defer(folder: str, seconds: Mapping[str, float]) -> Command:
    """Return a command that makes programs wait for their turn the next time they start."""
    command = agent.shell_command(folder, DeferPrograms(seconds=seconds))
    return Command(f"make {', '.join(seconds)} wait for earlier programs", command)


def supervised(
    facts: Facts,
    folder: str,
    users: list[str],
    programs: list[str],
    unit: str | None,
    save_redis: str = ":",
    own: Collection[str] = (),
    updated: Collection[str] | None = None,
) -> Iterator[Action]:
    """Start or reload supervisord, and start or restart `programs` as needed.

    - `users`: the users whose leftover processes must be stopped if supervisord has died.
    - `unit`: supervisord's systemd unit, or None if it runs as a standalone daemon.
    - `save_redis`: a command to run before anything that might restart Redis.
    - `own`: the user's programs. They are allowed to exit at first, because their readiness is
      checked later.
    - `updated`: the result of `updated_sections` for programs.conf, or None if it is unknown.
    """
    pending = facts.pending
    clear = f"rm -rf {folder}/run/pending"
    groups = tuple(program_groups(programs))
    if facts.programs is None:
        # A killed supervisord leaves its programs running, and Redis holds its port.
        if f"{folder}/run" in facts.paths or facts.has_lost_supervisord:
            yield terminate(shlex.quote(facts.python_path), folder, users)
        yield Command("start supervisord", f"{_start(folder, unit)} && {clear}", restarts=groups)
        return
    missing = set(programs) - facts.programs.keys()
    if RELOAD in pending:
        # Give the old server time to close its socket, or we could mistake it for the new one.
        command = f"{supervisorctl(folder)} reload && sleep 0.2 && {_wait(folder)}"
        if unit:
            command = f"systemctl daemon-reload && systemctl restart {unit} && {_wait(folder)}"
        command = f"{save_redis} && {command} && {clear}"
        yield Command(_restarting("reload supervisord", groups), command, restarts=groups)
        return
    restarts = set(groups) & pending
    done: set[str] = set()
    if UPDATE in pending and only_resizes(updated):
        yield _resize(folder, programs, updated or ())
    elif UPDATE in pending or missing:
        changed = tuple(key for key in groups if updated is None or key in updated)
        # The update restarts these with their new files. A second restart would be a second outage.
        done = restarts.intersection(updated or (), RESTART_ORDER)
        if any(map(worker_groups.is_added, sections(facts.programs_conf))):
            done.discard(WORKERS)  # the update may skip some of their groups
        restarts -= done
        update = f"{save_redis} && {{ {_update(folder, sorted(done))}; }}"
        running = [key for key in changed if key in program_groups(facts.programs)]
        yield Command(_restarting("update programs", running), update, restarts=changed)
    # User programs are restarted last, in alphabetical order.
    built_in = [key for key in RESTART_ORDER if key in restarts]
    for key in (*built_in, *sorted(restarts.difference(RESTART_ORDER))):
        yield _restart(folder, key, programs, save_redis, is_awaited=key not in own)
    stopped = [name for name in programs if facts.programs.get(name) in STOPPED]
    for name in stopped:
        if _group(name) not in (*restarts, *done):
            starting = StartPrograms(names=[name], awaited=[] if name in own else [name])
            yield _control(folder, f"start {name}", starting)
    if not (pending or missing or stopped):
        yield NoOp("supervisord and its programs are running")


def no_stale_faults(facts: Facts, folder: str) -> Iterator[Action]:
    """Heal any fault that has lost its expiry timer or is keeping a program stopped.

    Starting a single program heals the fault that stopped it. Starting supervisord does not, so
    provisioning has to heal those faults explicitly.
    """
    ids = sorted(fault["id"] for fault in facts.faults if fault["stale"] or fault["keeps_down"])
    if not ids:
        yield NoOp("no leftover faults")
        return
    command = agent.shell_command(folder, EndFaults(ids=ids, wait=False))
    yield Command(f"heal leftover faults: {', '.join(ids)}", command)


def program_groups(programs: Iterable[str]) -> list[str]:
    """Return the names of the programs, with all the workers combined into `workers`."""
    return list(dict.fromkeys(map(_group, programs)))


def sections(config: str) -> dict[str, list[str]]:
    """Return the settings of each program in a programs.conf file, without comments."""
    settings: dict[str, list[str]] = {}
    lines: list[str] = []
    for line in config.splitlines():
        if heading := re.fullmatch(r"\[\w+:(.+)\]", line):
            lines = settings[heading[1]] = []
        elif line and not line.startswith(";"):
            lines.append(line)
    return settings


def updated_sections(old_config: str, new_config: str) -> list[str]:
    """Return the sections that differ between two versions of programs.conf.

    The result includes `workers` if any group of existing workers has changed.
    """
    old = sections(old_config)
    new = sections(new_config)
    names = [name for name in new | old if old.get(name) != new.get(name)]
    if any(worker_groups.is_added(name) and name in old and name in new for name in names):
        names.append(WORKERS)
    return names


def only_resizes(updated: Collection[str] | None) -> bool:
    """Return True if an update only adds or removes groups of workers, and so restarts nothing."""
    return bool(updated) and all(map(worker_groups.is_added, updated or ()))


def _start(folder: str, unit: str | None) -> str:
    """Return a command that starts supervisord, and waits until it responds."""
    if unit:
        return (
            f"systemctl daemon-reload && systemctl enable --quiet {unit}"
            " && sync -f /etc/systemd/system"  # or a hard reset could lose the new link
            f" && systemctl restart {unit} && {_wait(folder)}"
        )
    # supervisord starts listening before it daemonizes, so there is no need to wait. If an
    # instance from an interrupted run wins the race, this one fails and we wait for the winner.
    start = f"{folder}/env/bin/python -I -m provision.agent.logout {folder}"
    # It sleeps for a second before it starts any program, unless a client connects.
    wake = f"env/bin/python -I -S -c {shlex.quote(CONNECT)} run/supervisor.sock"
    return f"cd {folder} && {{ {start} && {wake} || {_wait(folder)}; }}"


def _restart(
    folder: str, group: str, programs: list[str], save_redis: str, *, is_awaited: bool
) -> Command:
    """Return a command that restarts those of a host's `programs` that are in `group`."""
    names = [name for name in programs if _group(name) == group]
    request = RestartPrograms(names=names, awaited=names if is_awaited else [])
    if group == WORKERS and SCALER in programs:
        # Extra workers read the same files. The scaler starts them again if needed.
        request.stop_group = EXTRA_WORKERS
    reason = f"restart {WORKERS}:*" if group == WORKERS else f"restart {group}"
    before = save_redis if group == REDIS else ":"
    return _control(folder, reason, request, before, _not_pending(folder, group))


def _resize(folder: str, programs: list[str], groups: Collection[str]) -> Command:
    count = sum(_group(name) == WORKERS for name in programs)
    return Command(f"change the number of workers to {count}", _update(folder, [], only=groups))


def _update(folder: str, restarted: list[str], only: Collection[str] = ()) -> str:
    """Return a command that applies programs.conf, and makes sure that `restarted` do restart.

    supervisord leaves a program alone if the file was only restored to what it had already read.
    If `only` names any groups, all other groups are left alone.
    """
    control = supervisorctl(folder)
    update = shlex.join(["update", *only])
    # `update` fails while programs are stopping, for example on the scaler's request.
    lines = [f"n=0; until output=$({control} {update}); do n=$((n + 1))"]
    lines.append('[ $n -lt 8 ] || { echo "$output" >&2; exit 1; }; sleep 1; done')
    for key in restarted:
        lines.append(f"echo \"$output\" | grep -q '^{key}: ' || {control} restart '{key}:*'")
    lines += [_not_pending(folder, key) for key in (*restarted, UPDATE)]
    return "; ".join(lines)


def _restarting(reason: str, names: Collection[str]) -> str:
    return f"{reason} and restart {', '.join(names)}" if names else reason


def _group(name: str) -> str:
    """Return a program's group name, such as `workers` for `workers:worker-0`."""
    return name.partition(":")[0]


def _not_pending(folder: str, key: str) -> str:
    """Return a shell command that clears a pending restart."""
    return f"rm -f {folder}/run/pending/{key}"


def _control(
    folder: str,
    reason: str,
    request: StartPrograms | RestartPrograms,
    before: str = ":",
    then: str = ":",
) -> Command:
    """Build a command that starts or restarts programs, and prints a log excerpt on failure."""
    name = request.names[0].rpartition(":")[2]
    show_log = f"{{ tail -n 5 {folder}/log/{name}.log >&2; exit 1; }}"
    failed = redis_failure(folder) if name == REDIS and request.awaited else show_log
    command = f"{before} && {agent.shell_command(folder, request)} && {then}"
    restarts = tuple(program_groups(request.names))
    return Command(reason, f"{{ {command}; }} || {failed}", restarts=restarts)


def _wait(folder: str) -> str:
    """Return a shell command that waits until supervisord responds."""
    poll = f"until {supervisorctl(folder)} pid >/dev/null; do sleep 0.1; done"
    failed = f"{{ tail -n 5 {folder}/log/supervisord.log >&2; exit 1; }}"
    return f"{{ timeout {START_SECONDS} sh -c {shlex.quote(poll)} || {failed}; }}"
