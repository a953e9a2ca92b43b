"""Start and stop a host's extra workers at the driver's request.

    python -I -m provision.agent.programs.scaler

supervisord runs the scaler as root in the host's data directory and forwards the requests that the
driver prints (wc/stream/worker_scale.py). The driver can therefore ask for a number of
workers, but has no other power over supervisord. A request expires after REQUEST_SECONDS, in case
the driver has died. If several streams make requests, the largest one applies.
"""

import logging
import os
import re
import time
from collections.abc import Iterator
from typing import NamedTuple

from provision.agent.fault_records import Records
from provision.agent.programs import lifecycle, supervisord
from provision.agent.protocol import EXTRA_WORKERS

log = logging.getLogger(__name__)

REQUEST_SECONDS = 15.0
RUNNING = {"STARTING", "RUNNING", "BACKOFF"}
STOPPED = {"STOPPED", "EXITED", "FATAL"}


class Event(NamedTuple):
    """An event from supervisord, which is either a clock tick or a message from a program."""

    name: str
    payload: str


def parse_request(payload: str) -> int | None:
    """Return the number of workers that a driver has requested.

    If the payload is not a request, log it and return None.
    """
    header_line, _, text = payload.partition("\n")
    sender = _headers(header_line)

    request = re.fullmatch(r"workers (?P<count>\d{1,3})", text)
    if request and sender["processname"] == sender["groupname"] == "driver":
        return int(request["count"])

    log.warning("ignored a message from %s: %r", sender["processname"], text)
    return None


def changes(programs: list[supervisord.ProgramInfo], count: int) -> tuple[list[str], list[str]]:
    """Work out which extra workers to start and which to stop to reach a total of `count`."""
    to_start = []
    to_stop = []
    for program in programs:
        if program["group"] != EXTRA_WORKERS:
            continue

        # Workers are numbered from 0, and the extra ones come after the permanent ones.
        is_needed = int(program["name"].removeprefix("worker-")) < count
        if is_needed and program["statename"] in STOPPED:
            to_start.append(program["name"])
        elif not is_needed and program["statename"] in RUNNING:
            to_stop.append(program["name"])
    return to_start, to_stop


def main() -> None:
    """After each event from supervisord, scale to the largest worker count that is requested."""
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    expiry_by_count: dict[int, float] = {}
    started_at = time.monotonic()
    log.info("scaler: ready")

    for event in _events():
        now = time.monotonic()
        if event.name == "PROCESS_COMMUNICATION_STDOUT":
            count = parse_request(event.payload)
            if count is not None:
                expiry_by_count[count] = now + REQUEST_SECONDS

        requested_counts = [count for count, expiry in expiry_by_count.items() if expiry > now]
        if requested_counts:
            adjust(os.curdir, max(requested_counts))
        elif now > started_at + REQUEST_SECONDS:
            # We may have missed a request from before we started, but by now it has expired too.
            adjust(os.curdir, 0)


def _events() -> Iterator[Event]:
    """Yield the events that supervisord sends, and acknowledge each after it has been handled."""
    # Payload lengths are in characters and include line endings, so do not translate newlines.
    with open(0, encoding="utf-8", newline="\n") as stdin:
        os.write(1, b"READY\n")
        while line := stdin.readline():
            headers = _headers(line)
            payload = stdin.read(int(headers["len"]))
            yield Event(headers["eventname"], payload)

            os.write(1, b"RESULT 2\nOKREADY\n")  # acknowledge this event, and ask for the next


def adjust(folder: str, count: int) -> None:
    """Start or stop extra workers so that `count` workers run in total.

    This does not wait for the workers, and never starts a worker that is down because of a fault.
    """
    try:
        to_start, to_stop = changes(supervisord.programs(folder), count)
        if to_start or to_stop:
            log.info(
                "scaling the worker count to %d: starting %s, stopping %s", count, to_start, to_stop
            )
            with Records(folder).lock():
                lifecycle.start(folder, to_start)
            for name in to_stop:
                lifecycle.request_stop(folder, name)
    except OSError as error:  # the next event is at most 5 seconds away
        log.warning("%s", error)


def _headers(line: str) -> dict[str, str]:
    return dict(word.split(":", 1) for word in line.split())


if __name__ == "__main__":
    main()
