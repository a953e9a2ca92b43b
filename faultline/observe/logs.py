"""Read a program's log, or the output printed by map and reduce tasks."""

import signal
from collections.abc import Generator, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from shlex import quote
from typing import NotRequired, TypedDict

from cgroups.common.wording import sentence
from faultline.wc_client.job_hosts import JobHosts
from provision.connect.contract import Connector
from provision.connect.factory import connect
from provision.connect.hosts import split_results
from provision.inventory.fields import nearest
from provision.inventory.schema import Host, Inventory
from provision.reporting.exit_codes import UsageError
from provision.reporting.result import Listener, Result, Verbatim


class Log(TypedDict):
    lines: list[str]
    unreachable: NotRequired[dict[str, str]]


def of_program(inventory: Inventory, host: Host, program: str, count: int) -> Result[Log]:
    """Return the last ``count`` lines of a program's log."""
    with connect(inventory, host) as connector:
        lines = list(_lines(connector, inventory, host, program, count, follow=False))
    return Result(Log(lines=lines), map(Verbatim, lines))


def follow(
    inventory: Inventory, host: Host, program: str, count: int, listener: Listener
) -> Result[Log]:
    """Show the end of a program's log, then follow it until the user presses Ctrl-C."""
    with connect(inventory, host) as connector, suppress(KeyboardInterrupt):
        log = _lines(connector, inventory, host, program, count, follow=True)
        with closing(log), _interrupt_reads():
            for line in log:
                listener.show(Result(Log(lines=[line]), [Verbatim(line)]))
    return Result(Log(lines=[]))


@contextmanager
def _interrupt_reads() -> Iterator[None]:
    """Interrupt reads every second, so that Ctrl-C works even when the log is idle.

    If Ctrl-C arrives just before a read starts, Python does not notice it until the read returns.
    """
    signal.signal(signal.SIGALRM, lambda *_: None)
    signal.setitimer(signal.ITIMER_REAL, 1, 1)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)


def of_tasks(
    inventory: Inventory, hosts: Sequence[Host], job: str, count: int, listener: Listener
) -> Result[Log]:
    """Return the last ``count`` lines of output from each of a job's tasks."""
    from faultline.jobs import job_lookup  # noqa: PLC0415 - only task logs need it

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


def _lines(
    connector: Connector, inventory: Inventory, host: Host, program: str, count: int, follow: bool
) -> Generator[str, None, None]:
    """Yield the last ``count`` lines of a log. With ``follow``, keep yielding new lines.

    Raises UsageError, listing the available logs, if the program has no log.
    """
    folder = f"{inventory.folder(host)}/log"
    files = connector.run(f"ls {quote(folder)} 2>/dev/null", check=False).stdout.split()
    names = sorted(name.removesuffix(".log") for name in files if name.endswith(".log"))
    if program not in names:
        hint = nearest(program, names) if names else "Run `fab provision` first."
        raise UsageError(f'There is no log for "{program}" on {host.name}. {hint}')
    path = quote(f"{folder}/{program}.log")
    # Use -F because supervisord rotates the log.
    yield from connector.stream(f"tail -n {count} {'-F' if follow else ''} {path} 2>/dev/null")
