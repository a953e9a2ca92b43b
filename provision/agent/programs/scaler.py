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

from provision.agent.fault_records import Records
from provision.agent.programs import lifecycle, supervisord
from provision.agent.protocol import EXTRA_WORKERS

log = logging.getLogger(__name__)

REQUEST_SECONDS = 15.0
RUNNING, STOPPED = {"STARTING", "RUNNING", "BACKOFF"}, {"STOPPED", "EXITED", "FATAL"}


def parse_request(payload: str) -> int | None:
    """Return the number of workers that a driver has requested.

    If the payload is not a request, log it and return None.
    """
    line, _, text = payload.partition("\n")
    sender = _headers(line)
    match = re.fullmatch(r"workers (\d{1,3})", text)
    if match and sender["processname"] == sender["groupname"] == "driver":
        return int(match[1])
    log.warning("ignored a message from %s: %r", sender["processname"], text)
    return None


def changes(programs: list[supervisord.ProgramInfo], count: int) -> tuple[list[str], list[str]]:
    """Work out which extra workers to start and which to stop to reach a total of `count`."""
    states = {one["name"]: one["statename"] for one in programs if one["group"] == EXTRA_WORKERS}
    # Extra workers are numbered after the permanent ones, so any `count` is safe.
    needed = {name for name in states if int(name.removeprefix("worker-")) < count}
    to_start = [name for name in states if name in needed and states[name] in STOPPED]
    to_stop = [name for name in states if name not in needed and states[name] in RUNNING]
    return to_start, to_stop


def main() -> None:
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    # Payload lengths are in characters and include line endings, so do not translate newlines.
    events = open(0, encoding="utf-8", newline="\n")  # noqa: SIM115 - open until the end
    until: dict[int, float] = {}
    # Requests made before the scaler restarted may still be valid until this time.
    unknown_until = time.monotonic() + REQUEST_SECONDS
    log.info("scaler: ready")
    os.write(1, b"READY\n")
    while line := events.readline():
        headers = _headers(line)
        payload, now = events.read(int(headers["len"])), time.monotonic()
        is_request = headers["eventname"] == "PROCESS_COMMUNICATION_STDOUT"
        if is_request and (count := parse_request(payload)) is not None:
            until[count] = now + REQUEST_SECONDS
        until = {count: end for count, end in until.items() if end > now}
        if until or now > unknown_until:
            adjust(os.curdir, max(until, default=0))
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
