"""Read a program's log from a host, with its times converted to the controller's clock."""

from __future__ import annotations

import math
import re
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import timedelta, timezone
from itertools import chain

from faultline.cluster.faults.past_faults import Exit, history
from faultline.cluster.runs.log_lines import Line, inherit_times, split_time
from faultline.cluster.runs.skewed_times import Skew, on_real_time, skews_of
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.waiting import Deadline
from faultline_migrations import FORMAT
from provision.agent.log_files import FollowLog, ListLogs, Logs, ReadLog
from provision.agent.programs.capture import STAMP, stamped
from provision.connect.agent import AgentError
from provision.connect.host_clock import seconds_ahead
from provision.connect.hosts import Hosts
from provision.inventory.fields import nearest
from provision.inventory.schema import Host

#: How many lines from the end of each program's log are saved with a run.
KEPT_LINES = 200_000
#: The log in a run's directory that lists the unexpected exits of programs.
EXITS = "exits.log"
#: The timestamp that faultline adds to each line of a program's output.
_OUR_TIMESTAMP = re.compile(STAMP)
#: While we follow a log, look for new clock faults at most this often, in seconds.
_REFRESH_SECONDS = 0.2


class HostLog:
    """A program's log on one host.

    Raises UsageError, listing the available logs, if the program has no log. Raises ConnectorError
    if the host is unreachable.
    """

    def __init__(self, hosts: Hosts, host: Host, program: str) -> None:
        self._hosts = hosts
        self._host = host
        self._program = program
        #: Only set if the installed agent cannot be used. That is when the logs are needed most.
        self._python = ""

        logs = self._list_logs()
        programs = logs.programs
        if program not in programs:
            hint = nearest(program, programs) if programs else "Run `fab provision` first."
            raise UsageError(f'There is no log for "{program}" on {host.name}. {hint}')

        self._time_zone = timezone(timedelta(seconds=logs.utc_offset))
        agent_folder = "" if self._python else hosts.inventory.folder(host)
        self._seconds_ahead = seconds_ahead(hosts.connector(host), agent_folder)

    def _list_logs(self) -> Logs:
        """List the logs with the installed agent if it works, and otherwise with our own."""
        self._hosts.connector(self._host).open()  # which reads the host's roster
        roster = self._hosts.rosters.get(self._host.name)
        if roster is None or roster.format == FORMAT:
            with suppress(AgentError):
                return self._hosts.call(self._host, ListLogs())

        from provision.host.probes import server_commands  # noqa: PLC0415 - seldom needed

        self._python = server_commands.python(self._hosts.inventory)
        return self._hosts.call(self._host, ListLogs(), python=self._python)

    def last(self, count: int) -> list[Line]:
        """Return the last ``count`` lines, even if the log has just been rotated."""
        request = ReadLog(program=self._program, count=count)
        texts = self._hosts.call(self._host, request, python=self._python)

        lines = [self._parse(text) for text in texts]
        if texts and not _OUR_TIMESTAMP.match(texts[0]):
            lines = on_real_time(lines, self._skews(), now=time.time())
        return list(inherit_times(lines))

    def follow(self, count: int) -> Iterator[Line]:
        """Yield the last ``count`` lines, and then new lines until the connector is closed."""
        request = FollowLog(program=self._program, count=count)
        batches = self._hosts.follow(self._host, request, python=self._python)
        return inherit_times(self._parse_arrivals(chain.from_iterable(batches)))

    def _parse_arrivals(self, texts: Iterable[str]) -> Iterator[Line]:
        """Parse lines as they arrive, allowing for the clock faults that start in the meantime."""
        skews: list[Skew] = []
        refresh = Deadline(0)
        for text in texts:
            line = self._parse(text)
            if _OUR_TIMESTAMP.match(text):
                yield line
                continue

            if refresh.has_passed:
                skews = self._skews()
                refresh = Deadline(_REFRESH_SECONDS)
            yield from on_real_time([line], skews, now=time.time())

    def _skews(self) -> list[Skew]:
        """Return the periods in which the program's clock was skewed, on the controller's clock."""
        if self._python:
            return []

        folder = self._hosts.inventory.folder(self._host)
        host_faults = history(self._hosts.connector(self._host), folder, since=0)
        ahead = self._seconds_ahead
        return [
            Skew(began - ahead, ended - ahead, step)
            for began, ended, step in skews_of(self._program, host_faults)
        ]

    def _parse(self, text: str) -> Line:
        """Parse a line. Our timestamp is removed from the text, but a program's own is kept."""
        at, text_without_time = split_time(text, self._time_zone)
        if at:
            at -= self._seconds_ahead
        return Line(at, text_without_time if _OUR_TIMESTAMP.match(text) else text)


def saved_log(lines: Iterable[Line], since: float = 0, until: float = math.inf) -> str:
    """Return the contents of a run's log file, with the lines between two Unix times.

    Lines without a time are older than any line that has one, so they are only kept if the whole
    log is like that.
    """
    lines = list(lines)
    if any(line.at for line in lines):
        texts = [stamped(at, text) for at, text in lines if at and since <= at <= until]
    else:
        texts = [line.text for line in lines]
    return "".join(f"{text}\n" for text in texts)


def unread_log(error: object) -> str:
    """Return the contents of a run's log file if the log could not be read."""
    return f"Could not read the log. {error}\n"


def exit_line(program_exit: Exit) -> Line:
    """Convert an unexpected exit from `fab faults` to a line for EXITS."""
    program = f"{program_exit['host']} {program_exit['process']}"
    if "damaged_file" in program_exit:
        cause = f"after {program_exit['damaged_file']!r} was damaged"
        return Line(program_exit["at"], f"{program} {program_exit['text']} {cause}")

    text = f"{program} ended unexpectedly: {program_exit['text']}"
    if "during" in program_exit:
        text += f" (during the fault '{program_exit['during']}')"
    return Line(program_exit["at"], text)
