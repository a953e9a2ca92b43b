"""Read a program's log on one or more hosts, or the output printed by map and reduce tasks."""

import heapq
import threading
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from datetime import datetime
from queue import Queue
from typing import NamedTuple, NotRequired, TypedDict

from faultline.cluster.runs.host_logs import HostLog
from faultline.cluster.runs.log_lines import Line, display_text, format_row
from faultline.cluster.wc_client.job_hosts import JobHosts
from faultline_common.reporting.exit_codes import CommandError, UsageError
from faultline_common.reporting.formats import format_list
from faultline_common.reporting.result import Data, Listener, Result, Verbatim
from faultline_common.wording import sentence
from provision.agent.log_files import ReadJobFiles
from provision.connect.hosts import Hosts, split_results
from provision.host.layout import program_names
from provision.inventory.schema import Host, Inventory

#: How long `follow` waits for the first lines from several hosts, so that it can sort them.
FIRST_SECONDS = 1.0
#: How long `follow` collects each later batch of lines.
BATCH_SECONDS = 0.1
#: How many new lines from each host can wait to be printed.
WAITING_LINES = 10_000
#: The width of the column of times in a merged log.
TIME_WIDTH = len("Dec 18 19:20:00.123")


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


class _HostLine(NamedTuple):
    host: str
    line: Line


def only_program(inventory: Inventory) -> str:
    """Return the default for --process. Raises UsageError unless the user has just one program."""
    names = [program.name for program in inventory.programs]
    if len(names) == 1:
        return names[0]

    if inventory.has_word_count:
        names += ["worker-0", "driver", "redis"]
    names.append("supervisord")
    raise UsageError(
        f"Specify --process, as in `fab logs --process {names[0]}`. The logs include"
        f" {format_list(names)}."
    )


def hosts_of(inventory: Inventory, program: str) -> list[Host]:
    """Return the hosts that always run a program, or all hosts if there are none."""

    def runs_program(host: Host) -> bool:
        # A name may start with a supervisord group, as in "group:program".
        return any(name.rpartition(":")[2] == program for name in program_names(inventory, host))

    hosts = [host for host in inventory.hosts if runs_program(host)]
    return hosts or list(inventory.hosts)


def of_program(
    inventory: Inventory, hosts: Sequence[Host], program: str, count: int, listener: Listener
) -> Result[Log]:
    """Return the last ``count`` lines of a program's log on each host, merged by time."""
    with Hosts(inventory, may_differ=True, any_version=True) as cluster:

        def read_log(host: Host) -> list[Line]:
            return HostLog(cluster, host, program).last(count)

        lines_by_host, errors = split_results(cluster.each(read_log, hosts))

    _warn_of_mismatch(cluster, listener)
    unreachable = _report_unreadable(errors, hosts, listener)
    if len(hosts) > 1:
        _warn_of_missing_times(lines_by_host, listener)

    merged = _merge_by_time(lines_by_host)
    answer = Log(
        lines=[line.text for _, line in merged],
        times=[line.at for _, line in merged],
        hosts=[host for host, _ in merged],
        unreachable=unreachable,
    )
    text = _format_lines(merged, hosts, program)
    return Result(answer, text, failed=" ".join(unreachable.values()))


class _Followers:
    """Follows each host's log in a background thread, and buffers the new lines."""

    def __init__(self, logs: Mapping[str, HostLog], count: int) -> None:
        self._queues = {host: Queue[Line](count + WAITING_LINES) for host in logs}
        self._errors: dict[str, Exception] = {}
        for host, log in logs.items():
            threading.Thread(target=self._follow, args=(host, log, count), daemon=True).start()

    def _follow(self, host: str, log: HostLog, count: int) -> None:
        try:
            for line in log.follow(count):
                self._queues[host].put(line)
        except CommandError as error:
            self._errors[host] = error

    def take_errors(self) -> dict[str, Exception]:
        """Return the error for each host that has been lost since the previous call."""
        return {host: self._errors.pop(host) for host in list(self._errors)}

    def take_lines(self) -> dict[str, list[Line]]:
        """Return the lines that each host has sent since the previous call."""
        return {
            host: [queue.get() for _ in range(queue.qsize())]
            for host, queue in self._queues.items()
        }


def follow(
    inventory: Inventory, hosts: Sequence[Host], program: str, count: int, listener: Listener
) -> Result[Log]:
    """Show the end of a program's log on each host, then follow it until Ctrl-C is pressed."""
    unreachable: dict[str, str] = {}
    with (
        Hosts(inventory, may_differ=True, any_version=True) as cluster,
        ExitStack() as cleanup,
        suppress(KeyboardInterrupt),
    ):
        # End the connections on the way out, so that no thread starts a command after Ctrl-C.
        for host in hosts:
            cleanup.callback(cluster.connector(host).end)

        def open_log(host: Host) -> HostLog:
            return HostLog(cluster, host, program)

        logs, errors = split_results(cluster.each(open_log, hosts))
        _warn_of_mismatch(cluster, listener)
        unreachable |= _report_unreadable(errors, hosts, listener)

        followers = _Followers(logs, count)
        if len(logs) > 1:  # Let every host's first lines arrive, so that they are sorted together.
            time.sleep(FIRST_SECONDS)

        while len(unreachable) < len(hosts):
            time.sleep(BATCH_SECONDS)
            unreachable |= _show_batch(followers, hosts, program, listener)

    return Result(Log(lines=[]), failed=" ".join(unreachable.values()))


def _show_batch(
    followers: _Followers, hosts: Sequence[Host], program: str, listener: Listener
) -> dict[str, str]:
    """Show the lines that have arrived, and return the warning for each host that was just lost."""
    # Take the errors first, so that a lost host's last lines are shown before its error.
    errors = followers.take_errors()
    new_lines = _merge_by_time(followers.take_lines())

    listener.show(Result(Log(lines=[]), _format_lines(new_lines, hosts, program)))
    return _report_unreadable(errors, hosts, listener)


def _warn_of_mismatch(cluster: Hosts, listener: Listener) -> None:
    """Warn instead of stopping, because the logs are needed after a change of hosts has failed."""
    if mismatch := cluster.mismatch():
        listener.warn(f"warning: {mismatch}")


def _warn_of_missing_times(lines_by_host: Mapping[str, Sequence[Line]], listener: Listener) -> None:
    untimed_hosts = [host for host, lines in lines_by_host.items() if lines and not lines[-1].at]
    if untimed_hosts:
        listener.warn(
            f"The lines from {format_list(untimed_hosts)} have no timestamps, so they come first."
            " Run `fab provision` to add timestamps to new lines."
        )


def _report_unreadable(
    errors: Mapping[str, Exception], hosts: Sequence[Host], listener: Listener
) -> dict[str, str]:
    """Warn about each host whose log could not be read, and return the warnings by host.

    Raises the first host's error instead if it is the only host, or if no host has such a log.
    """
    have_all_failed = len(errors) == len(hosts)
    if have_all_failed:
        is_unknown_program = all(isinstance(error, UsageError) for error in errors.values())
        if len(hosts) == 1 or is_unknown_program:
            raise errors[hosts[0].name]

    warnings = {}
    for host, error in errors.items():
        reason = str(error).removeprefix(f"{host}: ")
        warnings[host] = f"Cannot read the log on {host}: {sentence(reason)}"
        listener.warn(warnings[host])
    return warnings


def _merge_by_time(lines_by_host: Mapping[str, Iterable[Line]]) -> list[_HostLine]:
    """Merge the hosts' lines by time, without changing the order of any host's own lines.

    Lines without a time come first.
    """
    logs = [[_HostLine(host, line) for line in lines] for host, lines in lines_by_host.items()]
    return list(heapq.merge(*logs, key=lambda entry: entry.line.at or 0))


def _format_lines(lines: Iterable[_HostLine], hosts: Sequence[Host], program: str) -> Iterator[str]:
    """Format log lines. If there are several hosts, each line starts with its time and source."""
    source_width = max(len(f"{host.name}-{program}") for host in hosts)
    for host, line in lines:
        if len(hosts) == 1:
            yield Data(line.text)
        else:
            when = _format_time(line.at).rjust(TIME_WIDTH)
            source = f"{host}-{program}"
            yield Verbatim(format_row(when, source, source_width, display_text(line)))


def _format_time(at: float | None) -> str:
    if not at:
        return "?"
    local_time = datetime.fromtimestamp(at)
    return f"{local_time:%b %d %H:%M:%S}.{local_time.microsecond // 1000:03}"


def of_tasks(
    inventory: Inventory, hosts: Sequence[Host], job: str, count: int, listener: Listener
) -> Result[Log]:
    """Return the last ``count`` lines of output from each of a job's tasks."""
    from faultline.cluster.jobs import job_lookup  # noqa: PLC0415 - only task logs need it

    with JobHosts(inventory) as cluster:
        name = job_lookup.require(cluster, job).name
        results = cluster.on_all(lambda host: _task_output(cluster, host, name, count), hosts)

    lines_by_host, errors = split_results(results)
    unreachable = {host: str(error) for host, error in errors.items()}
    for reason in unreachable.values():
        listener.say(reason)

    lines = [line for host_lines in lines_by_host.values() for line in host_lines]
    text: Sequence[str]
    if lines or unreachable:
        text = [Data(line) for line in lines]
    else:
        text = [f"The tasks in job {name} have not printed anything."]

    failed = " ".join(sentence(reason) for reason in unreachable.values())
    return Result(Log(lines=lines, unreachable=unreachable), text, failed)


def _task_output(cluster: JobHosts, host: Host, job: str, count: int) -> list[str]:
    """Return the last ``count`` lines of each task's log on one host, under a heading per task."""
    user = cluster.inventory.worker_user
    request = ReadJobFiles(user=user, patterns=[f"{job}/task-*.log"], count=count)

    lines = []
    for name, task_lines in cluster.call(host, request).items():
        task = name.removeprefix(f"{job}/task-").removesuffix(".log")
        lines += [f"==> {host.name}: task {task} <==", *task_lines]
    return lines
