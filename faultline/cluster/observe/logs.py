"""Read a program's log on one or more hosts, or the output printed by map and reduce tasks."""

import heapq
import threading
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from datetime import datetime
from queue import Queue
from shlex import quote
from typing import NotRequired, TypedDict

from faultline.cluster.runs.host_logs import HostLog
from faultline.cluster.runs.log_lines import Line, display_text, row
from faultline.cluster.wc_client.job_hosts import JobHosts
from faultline_common.reporting.exit_codes import CommandError, UsageError
from faultline_common.reporting.formats import format_list
from faultline_common.reporting.result import Listener, Result, Verbatim
from faultline_common.wording import sentence
from provision.connect.hosts import Hosts, split_results
from provision.host.layout import program_names
from provision.inventory.schema import Host, Inventory

#: How long `follow` collects lines before it sorts them: at first, and from then on.
FIRST_SECONDS, BATCH_SECONDS = 1.0, 0.1
#: How many new lines from each host can wait to be printed.
WAITING_LINES = 10_000


class Log(TypedDict):
    """The end of a process's log, or the output of a map-reduce job's tasks.

    `times` and `hosts` are only present for a process's log. With `follow`, the lines are printed
    instead, and the result only has an empty `lines`.
    """

    #: The lines, as the program printed them. The logs of several hosts are merged by time.
    lines: list[str]
    #: The Unix time of each line on this machine's clock, or None if it is unknown.
    times: NotRequired[list[float | None]]
    #: The host of each line.
    hosts: NotRequired[list[str]]
    #: The error for each host whose log could not be read.
    unreachable: NotRequired[dict[str, str]]


def hosts_of(inventory: Inventory, program: str) -> list[Host]:
    """Return the hosts that always run a program, or all hosts if there are none."""
    return [
        host
        for host in inventory.hosts
        if program in (name.rpartition(":")[2] for name in program_names(inventory, host))
    ] or list(inventory.hosts)


def _warn_of_mismatch(cluster: Hosts, listener: Listener) -> None:
    """Warn instead of stopping, because the logs are needed after a change of hosts has failed."""
    if mismatch := cluster.mismatch():
        listener.warn(f"warning: {mismatch}")


def of_program(
    inventory: Inventory, hosts: Sequence[Host], program: str, count: int, listener: Listener
) -> Result[Log]:
    """Return the last ``count`` lines of a program's log on each host, merged by time."""
    with Hosts(inventory, may_differ=True) as cluster:
        logs, errors = split_results(
            cluster.each(
                lambda host: HostLog(cluster.connector(host), inventory, program).last(count), hosts
            )
        )
    _warn_of_mismatch(cluster, listener)
    unreachable = _unreachable(errors, hosts, listener)
    untimed = [host for host, lines in logs.items() if lines and not lines[-1].at]
    if untimed and len(hosts) > 1:
        listener.warn(
            f"The lines from {format_list(untimed)} have no timestamps, so they come first."
            " Run `fab provision` to add timestamps to new lines."
        )
    merged = _merged(logs)
    answer = Log(
        lines=[line.text for _, line in merged],
        times=[line.at for _, line in merged],
        hosts=[host for host, _ in merged],
        unreachable=unreachable,
    )
    return Result(answer, _texts(merged, hosts, program), " ".join(unreachable.values()))


def follow(
    inventory: Inventory, hosts: Sequence[Host], program: str, count: int, listener: Listener
) -> Result[Log]:
    """Show the end of a program's log on each host, then follow it until Ctrl-C is pressed."""
    unreachable: dict[str, str] = {}
    lost: dict[str, Exception] = {}

    def read(host: str) -> None:
        try:
            for line in logs[host].follow(count):
                queues[host].put(line)
        except CommandError as error:
            lost[host] = error

    with (
        Hosts(inventory, may_differ=True) as cluster,
        ExitStack() as ends,
        suppress(KeyboardInterrupt),
    ):
        for one in hosts:  # so that no thread starts a command after Ctrl-C
            ends.callback(cluster.connector(one).end)
        logs, errors = split_results(
            cluster.each(lambda host: HostLog(cluster.connector(host), inventory, program), hosts)
        )
        _warn_of_mismatch(cluster, listener)
        unreachable |= _unreachable(errors, hosts, listener)
        queues = {host: Queue[Line](count + WAITING_LINES) for host in logs}
        for host in logs:
            threading.Thread(target=read, args=(host,), daemon=True).start()
        time.sleep(FIRST_SECONDS if len(logs) > 1 else 0)
        while len(unreachable) < len(hosts):
            time.sleep(BATCH_SECONDS)
            errors = {host: lost.pop(host) for host in list(lost)}
            new = {host: [own.get() for _ in range(own.qsize())] for host, own in queues.items()}
            listener.show(Result(Log(lines=[]), _texts(_merged(new), hosts, program)))
            unreachable |= _unreachable(errors, hosts, listener)
    return Result(Log(lines=[]), failed=" ".join(unreachable.values()))


def _unreachable(
    errors: Mapping[str, Exception], hosts: Sequence[Host], listener: Listener
) -> dict[str, str]:
    """Warn about each host whose log could not be read, and return the warnings by host.

    Raises the error instead if there is only one host, or if no host has such a log.
    """
    is_misspelt = all(isinstance(error, UsageError) for error in errors.values())
    if len(errors) == len(hosts) and (len(hosts) == 1 or is_misspelt):
        raise errors[hosts[0].name]
    reasons = {
        host: f"Cannot read the log on {host}: {sentence(str(error).removeprefix(f'{host}: '))}"
        for host, error in errors.items()
    }
    for reason in reasons.values():
        listener.warn(reason)
    return reasons


def _merged(logs: Mapping[str, Iterable[Line]]) -> list[tuple[str, Line]]:
    """Merge the hosts' lines by time, without changing the order of any host's own lines."""
    named = ([(host, line) for line in lines] for host, lines in logs.items())
    return [*heapq.merge(*named, key=lambda pair: pair[1].at or 0)]


def _texts(
    lines: Iterable[tuple[str, Line]], hosts: Sequence[Host], program: str
) -> Iterator[Verbatim]:
    """Format log lines. If there are several hosts, each line starts with its time and source."""
    width = max(len(f"{host.name}-{program}") for host in hosts)
    for host, line in lines:
        if len(hosts) == 1:
            yield Verbatim(line.text)
            continue
        at = f"{datetime.fromtimestamp(line.at):%b %d %H:%M:%S.%f}"[:-3] if line.at else "?"
        yield Verbatim(row(f"{at:>19}", f"{host}-{program}", width, display_text(line)))


def of_tasks(
    inventory: Inventory, hosts: Sequence[Host], job: str, count: int, listener: Listener
) -> Result[Log]:
    """Return the last ``count`` lines of output from each of a job's tasks."""
    from faultline.cluster.jobs import job_lookup  # noqa: PLC0415 - only task logs need it

    with JobHosts(inventory) as cluster:
        name = job_lookup.require(cluster, job).name

        def read(host: Host) -> str:
            folder = quote(f"{inventory.folder(host)}/jobs/{name}")
            show = f"for log in task-*.log; do [ ! -e $log ] || tail -v -n {count} $log; done"
            command = f"cd {folder} 2>/dev/null && {show}"
            user = inventory.worker_user
            return cluster.connector(host).run(command, user=user, check=False).stdout

        outputs, errors = split_results(cluster.on_all(read, hosts))
    unreachable = {host: str(error) for host, error in errors.items()}
    for reason in unreachable.values():
        listener.say(reason)
    lines = [
        line.replace("==> task-", f"==> {host}: task ").replace(".log <==", " <==")
        for host, text in outputs.items()
        for line in text.splitlines()
    ]
    none = [] if unreachable else [f"The tasks in job {name} have not printed anything."]
    answer = Log(lines=lines, unreachable=unreachable)
    failed = " ".join(map(sentence, unreachable.values()))
    return Result(answer, [*map(Verbatim, lines)] or none, failed)
