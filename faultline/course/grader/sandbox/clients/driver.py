"""The grader's driver for lab 5, which calls a submission on one host.

Its standard input is a socket, on which it receives requests and sends replies as lines of JSON
(see sandbox/lab5/driver_process.py). Its argument is the name of the host.
"""

import json
import os
import socket
import sys
import time
import traceback
from importlib import import_module

import sitecustomize


class Calls:
    """The calls that the grader can make. ``doing`` names the current one in errors."""

    doing = ""

    def load(self, module, name):
        self.doing = f"importing {name} from {module}.py"
        return getattr(import_module(module), name)

    def connect(self, ips, has_workers):
        self.worker = self.load("worker", "WcWorker") if has_workers else None
        storage = self.load("mrds", "AvailableRedis")
        self.doing = "AvailableRedis(ips)"
        self.rds = storage(ips)

    def create_and_run(self, workers):
        for _ in range(workers):
            self.worker().create_and_run(rds=self.rds)

    def add_file(self, *paths):
        for path in paths:
            self.rds.add_file(path)

    def get_top_words(self, n, repair):
        top = self.rds.get_top_words(n, repair=repair)
        try:
            return [(text(word), integer(count)) for word, count in top]
        except (TypeError, ValueError):
            return repr(top)  # this only affects the "words" test

    def get_counts(self, ip):
        counts = self.rds.get_counts(ip)
        if not hasattr(counts, "items"):
            raise TypeError(f"Expected a dict of counts, got {counts!r:.100}")
        return {text(word): integer(count) for word, count in counts.items()}


def text(word):
    return word.decode(errors="replace") if isinstance(word, bytes) else str(word)


def integer(count):
    if not float(count).is_integer():
        raise ValueError(f"Expected a whole number, got {count!r}")
    return int(float(count))


def answer(calls, request):
    calls.doing = f"{request['call']}()"
    driver, began = os.getpid(), time.monotonic()
    try:
        result = getattr(calls, request["call"])(*request["arguments"])
    except BaseException as error:
        if os.getpid() != driver:  # forked workers also pass through here when they exit
            raise
        traceback.print_exc()
        reason = traceback.format_exception_only(type(error), error)[-1].strip()
        return {"error": f"{calls.doing} failed: {reason[:400]}"}
    return {"result": result, "seconds": time.monotonic() - began}


def main():
    sys.path[0] = os.getcwd()
    host = sys.argv.pop()
    sitecustomize.label_output("driver", f"{host} ")
    grader = socket.socket(fileno=os.dup(0))
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    calls = Calls()
    for line in grader.makefile():
        grader.sendall(json.dumps(answer(calls, json.loads(line))).encode() + b"\n")


if __name__ == "__main__":
    main()
