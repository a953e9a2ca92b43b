"""Start supervisord when it is down, and restart only programs whose files have changed.

Each file names the programs that read it (`notify`). The runner writes these names into
run/pending/ before it changes the file, and deletes each after the restart. So when a run is killed
in between, the next run does the restarts that are still pending.
"""

from __future__ import annotations

import shlex
from collections.abc import Collection, Iterator

from provision.agent.faults.engine import EndFaults
from provision.agent.layout import EXTRA_WORKERS
from provision.agent.programs.lifecycle import RestartPrograms, StartPrograms
from provision.agent.programs.terminate import TerminateAll
from provision.connect import agent
from provision.host.actions import Action, Command, NoOp
from provision.host.gathering.fact_commands import redis_failure
from provision.host.gathering.facts import Facts
from provision.host.layout import SCALER

RELOAD, UPDATE = "reload", "update"  # supervisord.conf changed; programs.conf changed
REDIS, DRIVER, REPAIR, WORKERS = "redis", "driver", "repair", "workers"
SENTINEL = "sentinel"
RESTARTS = {
    SENTINEL: "sentinel",
    REDIS: "redis",
    DRIVER: "driver",
    REPAIR: "repair",
    WORKERS: "workers:*",
}
STOPPED = {"STOPPED", "EXITED", "FATAL"}
START_SECONDS = 60  # Python takes seconds to start on an emulated machine


def supervisorctl(folder: str) -> str:
    """Return the command line that talks to a host's supervisord, for root on that host."""
    return f"{folder}/env/bin/supervisorctl -c {folder}/etc/supervisord.conf"


def terminate(python: str, folder: str, users: list[str], *, now: bool = False) -> Command:
    """End the processes of a data folder; with `now` by SIGKILL, so that Redis saves nothing.

    `python` is a shell word.
    """
    command, stdin = agent.with_own_copy(python, folder, TerminateAll(users=users, now=now))
    return Command(f"stop the processes in {folder}", command, stdin)


def supervised(
    facts: Facts,
    folder: str,
    users: list[str],
    programs: list[str],
    unit: str | None,
    save_redis: str = ":",
    own: Collection[str] = (),
) -> Iterator[Action]:
    """Start supervisord, have it read its files, and start or restart its `programs`.

    The processes of `users` are ended before a supervisord that died is started again. `unit` is
    the systemd unit of supervisord; None where supervisord is a daemon of its own. `save_redis` is
    a command that is run before Redis may restart. The user's `own` programs may end at first:
    the wait for their readiness judges them.
    """
    pending = facts.pending
    clear = f"rm -rf {folder}/run/pending"
    if facts.programs is None:
        # A killed supervisord leaves its programs running, and Redis holds its port.
        if f"{folder}/run" in facts.paths:
            yield terminate(shlex.quote(facts.python_path), folder, users)
        # supervisord listens before it goes into the background, so no wait is needed. It fails if
        # another one, started by a killed run, is faster: then wait for that one.
        start = f"{folder}/env/bin/supervisord -c {folder}/etc/supervisord.conf"
        start = f"cd {folder} && {{ {start} || {_wait(folder)}; }}"
        if unit:
            start = (
                f"systemctl daemon-reload && systemctl enable --quiet {unit}"
                f" && systemctl restart {unit} && {_wait(folder)}"
            )
        yield Command("start supervisord", f"{start} && {clear}")
        return
    missing = set(programs) - facts.programs.keys()
    if RELOAD in pending:
        # During the sleep the old server closes its socket; otherwise it could answer the wait.
        command = f"{supervisorctl(folder)} reload && sleep 0.2 && {_wait(folder)}"
        if unit:
            command = f"systemctl daemon-reload && systemctl restart {unit} && {_wait(folder)}"
        yield Command("reload supervisord", f"{save_redis} && {command} && {clear}")
        return
    if UPDATE in pending or missing:
        # `update` fails while programs are stopping, for example on the scaler's request.
        update = f"n=0; until {supervisorctl(folder)} update; do n=$((n + 1)); [ $n -lt 8 ]"
        update += " || exit 1; sleep 1; done"
        update = f"{save_redis} && {{ {update}; {_not_pending(folder, UPDATE)}; }}"
        yield Command("update programs", update)
    restarts = {_group(name) for name in programs} & pending
    # The user's own programs restart by their names.
    for key, name in (RESTARTS | {key: key for key in sorted(restarts - RESTARTS.keys())}).items():
        if key in restarts:
            before = save_redis if key == REDIS else ":"
            names = [one for one in programs if _group(one) == key]
            request = RestartPrograms(names=names, awaited=[] if key in own else names)
            if key == WORKERS and SCALER in programs:
                # Extra workers read the same files. The scaler starts them again if needed.
                request.stop_group = EXTRA_WORKERS
            yield _control(folder, f"restart {name}", request, before, _not_pending(folder, key))
    stopped = [name for name in programs if facts.programs.get(name) in STOPPED]
    for name in stopped:
        if _group(name) not in restarts:
            starting = StartPrograms(names=[name], awaited=[] if name in own else [name])
            yield _control(folder, f"start {name}", starting)
    if not (pending or missing or stopped):
        yield NoOp("supervisord and its programs are running")


def no_stale_faults(facts: Facts, folder: str) -> Iterator[Action]:
    """End the faults that nothing else would end, and those that keep a program down.

    Most of the latter have ended when their program was started, but not if supervisord itself was.
    """
    ids = sorted(fault["id"] for fault in facts.faults if fault["stale"] or fault["keeps_down"])
    if not ids:
        yield NoOp("no leftover faults")
        return
    command = agent.shell_command(folder, EndFaults(ids=ids, wait=False))
    yield Command(f"heal leftover faults: {', '.join(ids)}", command)


def _group(name: str) -> str:
    """Return `workers` for `workers:worker-0`."""
    return name.partition(":")[0]


def _not_pending(folder: str, key: str) -> str:
    """Return a shell command that removes a restart from the pending ones."""
    return f"rm -f {folder}/run/pending/{key}"


def _control(
    folder: str,
    reason: str,
    request: StartPrograms | RestartPrograms,
    before: str = ":",
    then: str = ":",
) -> Command:
    """Have the agent start or restart programs. If that fails, show the end of the first log."""
    name = request.names[0].rpartition(":")[2]
    show_log = f"{{ tail -n 5 {folder}/log/{name}.log >&2; exit 1; }}"
    failed = redis_failure(folder) if name == REDIS and request.awaited else show_log
    command = f"{before} && {agent.shell_command(folder, request)} && {then}"
    return Command(reason, f"{{ {command}; }} || {failed}")


def _wait(folder: str) -> str:
    """Return a shell command that waits until supervisord answers."""
    poll = f"until {supervisorctl(folder)} pid >/dev/null; do sleep 0.1; done"
    failed = f"{{ tail -n 5 {folder}/log/supervisord.log >&2; exit 1; }}"
    return f"{{ timeout {START_SECONDS} sh -c {shlex.quote(poll)} || {failed}; }}"
