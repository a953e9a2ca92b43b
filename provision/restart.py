"""`fab restart` and `fab wait-ready`: restart user programs and wait until they are ready."""

from collections.abc import Mapping, Sequence
from typing import NotRequired, TypedDict

from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.formats import format_not_ready
from faultline_common.reporting.result import Listener, Result, reasons
from provision.agent.faults.engine import ListFaults
from provision.agent.history import FaultEntry
from provision.agent.programs.lifecycle import KillPrograms, RestartPrograms
from provision.agent.programs.supervisord import short_name
from provision.agent.traits import Trait
from provision.clusters import ownership
from provision.connect.hosts import Hosts, split_results
from provision.host.layout import program_names
from provision.host.programs import start_order
from provision.host.programs.readiness import Reasons, wait
from provision.inventory.fields import nearest
from provision.inventory.schema import Host, Inventory


class Restarted(TypedDict):
    """A program that was restarted on one host."""

    #: The host that the program runs on.
    host: str
    #: The name of the program.
    target: str


class Readiness(TypedDict):
    """The result of waiting for programs to become ready."""

    #: True if every selected program is ready and no host failed.
    ready: bool
    #: Why each remaining program is not ready, as `{host: {program: reason}}`.
    not_ready: dict[str, dict[str, str]]
    #: The error for each host that was unreachable, or on which the command failed.
    errors: dict[str, str]
    #: The programs that were restarted. Only present for `restart`, and empty in a dry run.
    restarted: NotRequired[list[Restarted]]
    #: True if `restart` only showed what it would do. Absent otherwise.
    dry_run: NotRequired[bool]


def wait_ready(
    inventory: Inventory,
    hosts: Sequence[Host],
    processes: Sequence[str],
    timeout: float | None,
    listener: Listener,
) -> Result[Readiness]:
    """Wait for the named processes on `hosts`, or for all of them if `processes` is empty."""
    _require_processes_on(inventory, hosts, processes)

    with Hosts(inventory) as cluster:
        # `every=True` includes faultline's own programs, such as Redis and the workers.
        not_ready, errors, advice = wait(cluster, hosts, timeout, every=True, only=processes)
        result = _report_readiness(not_ready, errors, advice, listener)

    is_subset = bool(processes) or len(hosts) < len(inventory.hosts)
    if result.answer["ready"] and is_subset:
        return Result(result.answer, ["The selected programs are ready."])
    return result


def _require_processes_on(
    inventory: Inventory, hosts: Sequence[Host], processes: Sequence[str]
) -> None:
    """Raise UsageError unless each of the `processes` runs on one of the `hosts`."""
    names: set[str] = set()
    for host in hosts:
        names.update(short_name(name) for name in program_names(inventory, host))

    for process in processes:
        if process not in names:
            where = ", ".join(host.name for host in hosts)
            raise UsageError(
                f"--process must be a program on {where}, got {process!r}."
                f" {nearest(process, names)}"
            )


def restart_programs(
    inventory: Inventory,
    programs: Mapping[Host, list[str]],
    listener: Listener,
    *,
    empty: bool,
    log: Mapping[Host, Sequence[FaultEntry]],
) -> Result[Readiness]:
    """Restart the named programs on each host, and wait until they are ready.

    With `empty`, their data is deleted first. Each host adds its entries in `log` to its log of
    faults.
    """

    def restart_on(host: Host) -> None:
        request = RestartPrograms(
            names=programs[host],
            empty=empty,
            deferrals=start_order.deferrals(inventory, programs[host]),
            log=log.get(host, ()),
        )
        cluster.call(host, request)

    with Hosts(inventory) as cluster:
        _require_startable(cluster, programs)
        if empty:
            _prepare_to_empty(cluster, programs)
        _, errors = split_results(cluster.each(restart_on, programs))

        # Some programs are held back until earlier ones are ready. Let them start in order.
        starting = {host: names for host, names in programs.items() if host.name not in errors}
        errors |= start_order.release(cluster, starting, listener.warn)

        started_hosts = [host for host in starting if host.name not in errors]
        not_ready, unreachable, advice = wait(cluster, started_hosts)
        result = _report_readiness(not_ready, errors | unreachable, advice, listener)

    result.answer["restarted"] = [
        Restarted(host=host.name, target=name) for host, names in starting.items() for name in names
    ]
    return result


def _require_startable(cluster: Hosts, programs: Mapping[Host, list[str]]) -> None:
    """Raise UsageError if a custom fault keeps a program down, because a restart cannot end it."""
    if not cluster.inventory.faults:
        return

    # Errors are ignored here, because the restart reports them.
    outcomes = cluster.each(lambda host: cluster.call(host, ListFaults()), programs)
    faults_by_host, _ = split_results(outcomes)
    for host, names in programs.items():
        for fault in faults_by_host.get(host.name, ()):
            if Trait.CUSTOM in fault.traits and fault.keeps_down in names:
                raise UsageError(
                    f"{fault.target} on {host.name} is kept stopped by '{fault.fault}'."
                    f" Run `fab heal --only {fault.id}` first."
                )


def select_programs(
    inventory: Inventory, hosts: Sequence[Host], process: str | None
) -> dict[Host, list[str]]:
    """Return the names of the programs to restart on each host. Raises UsageError if none match."""
    names = [program.name for program in inventory.programs]
    if process and process not in names:
        raise UsageError(
            f"--process must be one of your programs, got {process!r}. {nearest(process, names)}"
        )

    selected: dict[Host, list[str]] = {}
    for host in hosts:
        on_host = [program.name for program in inventory.programs_of(host)]
        if process is not None:
            on_host = [name for name in on_host if name == process]
        if on_host:
            selected[host] = on_host

    if not selected:
        where = ", ".join(host.name for host in hosts)
        raise UsageError(
            f"There is nothing to restart on {where}. Check [[programs]] in the inventory."
        )
    return selected


def _prepare_to_empty(cluster: Hosts, programs: Mapping[Host, list[str]]) -> None:
    """Check that the data is this project's, and kill the programs if they run on several hosts.

    Otherwise, a node that has been emptied could copy the data back from one that is still running.
    """
    ownership.require_ours(cluster.inventory, cluster.read_rosters(programs))
    if len(programs) > 1:
        # Errors are ignored here. The restart kills the programs again and reports any failures.
        cluster.each(lambda host: cluster.call(host, KillPrograms(names=programs[host])), programs)


def _report_readiness(
    not_ready: Reasons, errors: dict[str, Exception], advice: str, listener: Listener
) -> Result[Readiness]:
    """Warn about the programs that are not ready and the hosts that failed, and build the result.

    `advice` says how to wait longer, if that could help.
    """
    program_problems = _describe_not_ready(not_ready)
    host_problems = {name: str(error).removeprefix(f"{name}: ") for name, error in errors.items()}
    for subject, problem in (program_problems | host_problems).items():
        listener.warn(f"{subject}: {problem}")

    program_summary = reasons(program_problems)
    if program_problems and advice:
        listener.warn(advice)
        program_summary = f"{advice} {program_summary}"

    has_problems = bool(errors or not_ready)
    answer = Readiness(ready=not has_problems, not_ready=not_ready, errors=host_problems)
    lines = [] if has_problems else ["All programs are ready."]
    return Result(answer, lines, failed=program_summary, unknown=reasons(host_problems))


def _describe_not_ready(not_ready: Reasons) -> dict[str, str]:
    """Return a readable reason for each program that is not ready, by "HOST PROGRAM"."""
    descriptions = {}
    for host, programs in not_ready.items():
        for program, reason in programs.items():
            descriptions[f"{host} {program}"] = f"not ready: {format_not_ready(reason)}"
    return descriptions
