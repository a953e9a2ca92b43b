"""The grader's driver for lab 5, which calls a submission on one host.

Its standard input is a socket, on which it receives requests and sends replies as lines of JSON
(see sandbox/replicated/driver_process.py).
"""

import json
import os
import re
import select
import socket
import sys
import threading
import time
import traceback
from contextlib import suppress
from importlib import import_module

from redis import Connection

GATE = "/run/gate.sock"
#: Matches the start of a command in the Redis protocol, and captures its name.
COMMAND = re.compile(rb"\*\d+\r\n\$\d+\r\n([A-Za-z_]+)\r\n")
#: How long a stepped command may block before the process's other threads can send theirs.
REPLY_SECONDS = 1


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


class Traffic:
    """Counts the bytes that this process sends and receives, as redis-py does it."""

    total = 0

    @classmethod
    def measure(cls, name, size):
        method = getattr(socket.socket, name)

        def measured(self, first, *others):
            result = method(self, first, *others)
            cls.total += size(first, result) if self.family != socket.AF_UNIX else 0
            return result

        setattr(socket.socket, name, measured)


class Stepping:
    """Makes redis-py wait at the grader's `Gate` before it sends a command."""

    is_on = False
    turn = threading.RLock()
    send = Connection.send_packed_command

    @classmethod
    def reset_lock(cls):
        cls.turn = threading.RLock()


def send_packed_command(connection, command, *arguments, **options):
    if not Stepping.is_on or not os.path.exists(GATE):
        Stepping.send(connection, command, *arguments, **options)
        return
    data = command.encode() if isinstance(command, str) else b"".join(command)
    with Stepping.turn:
        for name, part in steps(data):
            with suppress(OSError), socket.socket(socket.AF_UNIX) as gate:
                gate.settimeout(None)
                gate.connect(GATE)
                gate.sendall(connection.host.encode() + b" " + name.upper())
                gate.recv(1)
            Stepping.send(connection, [part], *arguments, **options)
            select.select([connection._sock], [], [], REPLY_SECONDS)


def steps(data):
    """Divide a request into the parts that a crash could separate, each with a command name.

    Redis runs a transaction completely or not at all, but it runs any part of a plain pipeline.
    """
    commands = list(COMMAND.finditer(data))
    if len(commands) < 2 or commands[0][1].upper() == b"MULTI":
        return [(commands[-1][1] if commands else b"", data)]
    second = commands[1].start()
    return [(commands[0][1], data[:second]), (commands[-1][1], data[second:])]


def answer(calls, request):
    calls.doing = f"{request['call']}()"
    Stepping.is_on = request["stepped"]  # a forked worker keeps this setting
    driver, traffic, began = os.getpid(), Traffic.total, time.monotonic()
    try:
        result = getattr(calls, request["call"])(*request["arguments"])
    except BaseException as error:
        if os.getpid() != driver:  # forked workers also pass through here when they exit
            raise
        if not request["quiet"]:
            traceback.print_exc()
        reason = traceback.format_exception_only(type(error), error)[-1].strip()
        return {"error": f"{calls.doing} failed: {reason[:400]}"}
    finally:
        Stepping.is_on = False
    seconds = time.monotonic() - began
    return {"result": result, "seconds": seconds, "traffic": Traffic.total - traffic}


def main():
    sys.path[0] = os.getcwd()
    grader = socket.socket(fileno=os.dup(0))
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    Connection.send_packed_command = send_packed_command
    os.register_at_fork(after_in_child=Stepping.reset_lock)
    Traffic.measure("sendall", lambda data, _: len(data))
    Traffic.measure("recv", lambda _, data: len(data))
    Traffic.measure("recv_into", lambda _, size: size)
    calls = Calls()
    for line in grader.makefile():
        grader.sendall(json.dumps(answer(calls, json.loads(line))).encode() + b"\n")


if __name__ == "__main__":
    main()
