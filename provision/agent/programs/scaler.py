"""The scaler: starts and stops a host's extra workers at the driver's request.

    python -I -m provision.agent.programs.scaler

supervisord runs the scaler as root, and passes it the requests that the driver prints
(queueing/worker_scale.py). So the driver has no power over supervisord: it can request a number of
workers, and nothing else. A request lasts for REQUEST_SECONDS, so those of a dead driver end. Of
several streams' requests, the largest counts. Imports only the standard library and supervisord.
"""

from __future__ import annotations

import logging
import os
import re
import time
from typing import Any
from xmlrpc.client import Fault

# Type checkers take the project's templates, supervisor/, for that package.
from supervisor import childutils  # type: ignore[attr-defined]

log = logging.getLogger(__name__)

REQUEST_SECONDS = 15.0
DRIVER, EXTRA_WORKERS = "driver", "extra-workers"
RUNNING, STOPPED = {"STARTING", "RUNNING", "BACKOFF"}, {"STOPPED", "EXITED", "FATAL"}


def parse_request(payload: str) -> int | None:
    """Return the number of workers that the driver requests. Log anything else, and return None."""
    sender, text = childutils.eventdata(payload)
    match = re.fullmatch(r"workers (\d{1,3})", text)
    if match and sender["processname"] == sender["groupname"] == DRIVER:
        return int(match[1])
    log.warning("ignored, from %s: %r", sender["processname"], text)
    return None


def changes(processes: list[dict[str, Any]], count: int) -> list[tuple[str, str]]:
    """Return supervisord's calls, each with its process, after which ``count`` workers run.

    The numbers of extra workers follow those of the permanent ones. So ``count`` needs no check:
    outside the range there is no process to start or to stop.
    """
    calls = []
    for process in processes:
        if process["group"] != EXTRA_WORKERS:
            continue
        needed = int(process["name"].removeprefix("worker-")) < count
        if process["statename"] in (STOPPED if needed else RUNNING):
            call = "startProcess" if needed else "stopProcess"
            calls.append((call, f"{EXTRA_WORKERS}:{process['name']}"))
    return calls


def main() -> None:
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    supervisord = childutils.getRPCInterface(os.environ).supervisor
    # Lengths are in characters, and line ends are among them.
    events = open(0, encoding="utf-8", newline="\n")  # noqa: SIM115 - open until the end
    until: dict[int, float] = {}
    # Until this time, requests from before a restart of this program may still be valid.
    unknown_until = time.monotonic() + REQUEST_SECONDS
    log.info("scaler: ready")
    childutils.listener.ready()
    while line := events.readline():
        headers = childutils.get_headers(line)
        payload, now = events.read(int(headers["len"])), time.monotonic()
        is_request = headers["eventname"] == "PROCESS_COMMUNICATION_STDOUT"
        if is_request and (count := parse_request(payload)) is not None:
            until[count] = now + REQUEST_SECONDS
        until = {count: end for count, end in until.items() if end > now}
        if until or now > unknown_until:
            adjust(supervisord, max(until, default=0))
        childutils.listener.ok()
        childutils.listener.ready()


def adjust(supervisord: Any, count: int) -> None:
    """Start or stop extra workers so that ``count`` workers run. Do not wait for them."""
    try:
        for call, process in changes(supervisord.getAllProcessInfo(), count):
            log.info("%d workers requested: %s %s", count, call, process)
            getattr(supervisord, call)(process, False)
    except Fault as error:  # the next event is at most 5 seconds away
        log.warning("supervisord: %s", error.faultString)


if __name__ == "__main__":
    main()
