"""Read a program's log from a host, with its times converted to the controller's clock."""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime
from shlex import quote
from typing import Any

from faultline.cluster.runs.log_lines import Line, continued, split_time
from faultline_common.reporting.exit_codes import UsageError
from provision.agent.programs.capture import STAMP, stamped
from provision.connect.contract import Connector
from provision.connect.host_clock import seconds_ahead
from provision.inventory.fields import nearest
from provision.inventory.schema import Inventory

#: How many lines from the end of each program's log are saved with a run.
KEPT_LINES = 200_000
#: The log in a run's directory that lists the unexpected exits of programs.
EXITS = "exits.log"
_STAMP = re.compile(STAMP)


class HostLog:
    """A program's log on one host.

    Raises UsageError, listing the available logs, if the program has no log. Raises ConnectorError
    if the host is unreachable.
    """

    def __init__(self, connector: Connector, inventory: Inventory, program: str) -> None:
        host = connector.host
        folder = f"{inventory.folder(host)}/log"
        zone, *files = connector.run(
            f"date +%z; ls {quote(folder)} 2>/dev/null || :"
        ).stdout.split()
        names = sorted(name.removesuffix(".log") for name in files if name.endswith(".log"))
        if program not in names:
            hint = nearest(program, names) if names else "Run `fab provision` first."
            raise UsageError(f'There is no log for "{program}" on {host.name}. {hint}')
        self._connector, self._path = connector, quote(f"{folder}/{program}.log")
        self._zone = datetime.strptime(zone, "%z").tzinfo
        self._ahead = seconds_ahead(connector)

    def last(self, count: int) -> list[Line]:
        """Return the last ``count`` lines, even if the log has just been rotated."""
        files = " ".join(self._path + suffix for suffix in (".3", ".2", ".1", ""))
        command = f"tail -q -n {count} {files} 2>/dev/null | tail -n {count}"
        text = self._connector.run(command).stdout
        texts = text.removesuffix("\n").split("\n") if text else []
        return [*continued(map(self._line, texts))]

    def follow(self, count: int) -> Iterator[Line]:
        """Yield the last ``count`` lines, and then new lines until the connector is closed."""
        # Use -F because supervisord rotates the log.
        texts = self._connector.stream(f"tail -n {count} -F {self._path} 2>/dev/null")
        return continued(map(self._line, texts))

    def _line(self, text: str) -> Line:
        """Parse a line. Our timestamp is removed from the text, but a program's own is kept."""
        at, rest = split_time(text, self._zone)
        return Line(at and at - self._ahead, rest if _STAMP.match(text) else text)


def saved_log(lines: Iterable[Line], since: float = 0, until: float = math.inf) -> str:
    """Return the contents of a run's log file, with the lines between two Unix times.

    Lines without a time are older than any line that has one, so they are only kept if the whole
    log is like that.
    """
    lines = list(lines)
    if not any(at for at, _ in lines):
        return "".join(f"{text}\n" for _, text in lines)
    return "".join(f"{stamped(at, text)}\n" for at, text in lines if at and since <= at <= until)


def unread_log(error: object) -> str:
    """Return the contents of a run's log file if the log could not be read."""
    return f"Could not read the log. {error}\n"


def exit_line(one: Mapping[str, Any]) -> Line:
    """Convert an unexpected exit from `fab faults` to a line for EXITS."""
    return Line(one["at"], f"{one['host']} {one['process']} ended unexpectedly: {one['text']}")
