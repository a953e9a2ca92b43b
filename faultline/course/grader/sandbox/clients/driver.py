"""The grader's driver for lab 5, which calls a submission on one host.

    python driver.py HOST

Its standard input is a socket, on which it receives requests and sends replies as lines of JSON
(see sandbox/lab5/driver_process.py). A request names a method of `ReplicatedSolution`.
"""

from __future__ import annotations

import json
import os
import socket
import sys
import time
import traceback

import sitecustomize  # type: ignore[import-not-found]

from faultline.course.lab_contract import ReplicatedSolution, describe_error

#: The most characters of an exception to send to the grader.
MAX_ERROR_LENGTH = 400


def answer(solution: ReplicatedSolution, call: str, arguments: list[object]) -> dict[str, object]:
    """Make one call, and return its result and duration, or else its error."""
    driver_pid = os.getpid()
    started = time.monotonic()
    try:
        result = getattr(solution, call)(*arguments)
    except BaseException as error:
        if os.getpid() != driver_pid:  # forked workers also pass through here when they exit
            raise
        traceback.print_exc()
        return {"error": f"{solution.doing} failed: {describe_error(error)[:MAX_ERROR_LENGTH]}"}
    return {"result": result, "seconds": time.monotonic() - started}


def main() -> None:
    host = sys.argv.pop()
    sys.path[0] = os.getcwd()
    sitecustomize.label_output("driver", host)

    # Move the socket out of the way, in case the submission reads its standard input.
    grader = socket.socket(fileno=os.dup(0))
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)

    solution = ReplicatedSolution()
    for line in grader.makefile():
        request = json.loads(line)
        reply = answer(solution, request["call"], request["arguments"])
        grader.sendall(json.dumps(reply).encode() + b"\n")


if __name__ == "__main__":
    main()
