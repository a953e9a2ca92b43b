"""Interpret supervisord's log."""

import re
from collections import Counter
from collections.abc import Container, Iterable, Iterator
from typing import NamedTuple

PROGRAM_EVENT = re.compile(
    r"(\d{4}-\d\d-\d\d [\d:,]{12}) \w+ (spawned|exited|stopped): '?([^' ]+)'? "
    r"\(?(.*?)(?:;|\)?$)"
)


class Event(NamedTuple):
    """A line that says that supervisord or one of its programs has started or ended."""

    #: The host's local time, in ISO format. This and `program` are empty if supervisord started.
    time: str
    #: "started" for supervisord. A program was "spawned", "exited", or was "stopped" on request.
    verb: str
    program: str
    #: How the program ended, such as "exit status 7", or else "with pid 123".
    detail: str


def events(lines: Iterable[str]) -> Iterator[Event]:
    for line in lines:
        # After a power cut, this may continue a line that was only partly written.
        if "supervisord started with pid" in line:
            yield Event(time="", verb="started", program="", detail="")
        elif match := PROGRAM_EVENT.search(line):
            yield Event(*match.groups())


def count_starts(lines: Iterable[str], extra_workers: Container[str]) -> Counter[str]:
    """Count the starts of each program since supervisord last started."""
    starts: Counter[str] = Counter()
    for event in events(lines):
        if event.verb == "started":
            starts.clear()
        elif event.verb == "spawned":
            starts[event.program] += 1
        elif event.verb == "stopped" and event.program in extra_workers:
            # The scaler stops extra workers on purpose, so the next start is not a restart.
            del starts[event.program]
    return starts
