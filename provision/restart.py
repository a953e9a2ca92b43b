"""`fab restart` and `fab wait-ready`: restart user programs and wait until they are ready."""

from collections.abc import Sequence
from typing import TypedDict

from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.formats import format_not_ready
from faultline_common.reporting.result import Listener, Result, reasons
from provision import ownership
from provision.agent.programs.lifecycle import KillPrograms, RestartPrograms
from provision.agent.programs.supervisord import short_name
from provision.connect.hosts import Hosts, split_results
from provision.host import start_order
from provision.host.layout import program_names
from provision.host.readiness import Reasons, wait
from provision.inventory.fields import nearest
from provision.inventory.schema import Host, Inventory


class Readiness(TypedDict):
    """The result of waiting for programs to become ready."""

    #: True if every selected program is ready and no host failed.
    ready: bool
    #: Why each remaining program is not ready, as `{host: {program: reason}}`.
    not_ready: dict[str, dict[str, str]]
    #: The error for each host that was unreachable, or on which the command failed.
    errors: dict[str, str]


def wait_ready(
    inventory: Inventory,
    hosts: Sequence[Host],
    processes: Sequence[str],
    timeout: float | None,
    listener: Listener,
) -> Result[Readiness]:
    """Wait for the named processes on `hosts`, or for all of them if `processes` is empty."""
    names = {short_name(name) for host in hosts for name in program_names(inventory, host)}
    for process in processes:
        if process not in names:
            where = ", ".join(host.name for host in hosts)
            raise UsageError(
                f"--process must be a program on {where}, got {process!r}."
                f" {nearest(process, names)}"
            )
    with Hosts(inventory) as cluster:
        result = _readiness(*wait(cluster, hosts, timeout, every=True, only=processes), listener)
    if result.answer["ready"] and (processes or len(hosts) < len(inventory.hosts)):
        return Result(result.answer, ["The selected programs are ready."])
    return result


def restart(
    inventory: Inventory,
    hosts: Sequence[Host],
    process: str | None,
    listener: Listener,
    *,
    empty: bool,
) -> Result[Readiness]:
    names = [program.name for program in inventory.programs]
    if process and process not in names:
        raise UsageError(
            f"--process must be one of your programs, got {process!r}. {nearest(process, names)}"
        )
    own = {
        host: programs
        for host in hosts
        if (programs := [p.name for p in inventory.programs_of(host) if process in (None, p.name)])
    }
    if not own:
        where = ", ".join(host.name for host in hosts)
        raise UsageError(
            f"There is nothing to restart on {where}. Check [[programs]] in the inventory."
        )

    def restart_on(host: Host) -> None:
        deferrals = start_order.deferrals(inventory, own[host])
        cluster.call(host, RestartPrograms(names=own[host], empty=empty, deferrals=deferrals))

    with Hosts(inventory) as cluster:
        if empty:
            ownership.require_ours(inventory, cluster.read_rosters(own))
        # Kill all nodes first, or a wiped node could copy data from one that is still running.
        if empty and len(own) > 1:
            # Ignore errors here. The restart kills them again and reports any failures.
            cluster.each(lambda host: cluster.call(host, KillPrograms(names=own[host])), own)
        _, failed = split_results(cluster.each(restart_on, own))
        starting = {host: own[host] for host in own if host.name not in failed}
        failed |= start_order.release(cluster, starting, listener.warn)
        not_ready, silent, advice = wait(cluster, (h for h in own if h.name not in failed))
        return _readiness(not_ready, failed | silent, advice, listener)


def _readiness(
    not_ready: Reasons, failed: dict[str, Exception], advice: str, listener: Listener
) -> Result[Readiness]:
    errors = {name: str(error).removeprefix(f"{name}: ") for name, error in failed.items()}
    waiting = {
        f"{host} {program}": f"not ready: {format_not_ready(reason)}"
        for host, programs in not_ready.items()
        for program, reason in programs.items()
    }
    for name, reason in (waiting | errors).items():
        listener.warn(f"{name}: {reason}")
    failure = reasons(waiting)
    if waiting and advice:
        listener.warn(advice)
        failure = f"{advice} {failure}"
    answer = Readiness(ready=not (errors or not_ready), not_ready=not_ready, errors=errors)
    text = ["All programs are ready."] if answer["ready"] else []
    return Result(answer, text, failure, reasons(errors))
