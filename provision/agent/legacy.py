"""The program that the controller runs on a target, as root. It prints a JSON object or list.

    python -m faults.host begin --data FOLDER     # the order as JSON on standard input
    python -m faults.host list --data FOLDER [--stale]
    python -m faults.host heal --data FOLDER ID... | --all
    python -m faults.host sweep --data FOLDER     # heal faults whose timer is dead
    python -m faults.host history --data FOLDER --since SECONDS   # since the epoch
    python -m faults.host note --data FOLDER FAULT TARGET TEXT SECONDS    # one over at once
    python -m faults.host identify PID            # prints PID START
    python -m faults.host identify NAME --data FOLDER     # the same, of a supervised program
    python -m faults.host family PID              # PID START NAME of all processes of its program
    python -m faults.host signal STOP|CONT|KILL PID START [--group]

Signalling a process that is gone does nothing, except that STOP and KILL fail. With --group all
processes of its program get the signal (family.py).
Exit codes: 0 done, 1 a command of the fault failed, 2 wrong usage.
"""

from __future__ import annotations

import json
import signal
import sys

from . import engine, family, history, processes
from .engine import FaultCommandError, FaultRequest


def main(arguments: list[str]) -> int:
    try:
        return run(arguments)
    except TimeoutError as error:
        sys.exit(str(error))  # a second try would only wait again (own_modules.py)
    except (FaultCommandError, OSError) as error:
        sys.stderr.write(f"{error}\n")
        return 1


def run(arguments: list[str]) -> int:  # noqa: PLR0911, PLR0912 - one for a verb
    match arguments:
        case ["begin", "--data", data]:
            return begin(data)
        case ["identify", pid]:
            print(pid, processes.state(int(pid))[1])
            return 0
        case ["identify", name, "--data", data]:
            from . import supervised  # noqa: PLC0415 - few verbs need the slow import of sockets

            pid = str(supervised.process(data, name))
            print(pid, processes.state(int(pid))[1])
            return 0
        case ["family", pid]:
            return print_family(pid)
        case ["signal", ("STOP" | "CONT" | "KILL") as name, pid, start, *rest] if rest in (
            [],
            ["--group"],
        ):
            return send(signal.Signals[f"SIG{name}"], int(pid), int(start), bool(rest))
        case ["list", "--data", data, *rest] if rest in ([], ["--stale"]):
            faults = engine.listing(engine.records_of(data))
            print(json.dumps([fault for fault in faults if fault["stale"] or not rest]))
            return 0
        case ["history", "--data", data, "--since", since]:
            lines = history.read(engine.records_of(data).folder)
            print(json.dumps(history.since(lines, float(since))))
            return 0
        case ["note", "--data", data, fault, target, text, time]:
            history.add_moment(engine.records_of(data).folder, fault, target, text, float(time))
            return 0
        case ["sweep", "--data", data]:
            records = engine.records_of(data)
            answer = engine.heal(records, lambda record: engine.is_stale(records, record))
        case ["heal", "--data", data, "--all"]:
            answer = engine.heal(engine.records_of(data), lambda _: True)
        case ["heal", "--data", data, *ids] if ids:
            answer = engine.heal(engine.records_of(data), engine.choose(ids))
        case _:
            sys.stderr.write(__doc__ or "")
            return 2
    print(json.dumps(answer))
    for fault, reason in answer["failed"].items():
        sys.stderr.write(f"{fault}: {reason}\n")
    return 1 if answer["failed"] else 0


def begin(data: str) -> int:
    order, records = FaultRequest(**json.load(sys.stdin)), engine.records_of(data)
    before = engine.begin(records, order).before if order.seconds else engine.once(records, order)
    print(json.dumps({"id": order.id, "before": before}))
    return 0


def print_family(pid: str) -> int:
    for member in family.of(process).members() if (process := family.look(pid)) else ():
        print(member.pid, member.start, " ".join(member.name.split()))
    return 0


def send(number: signal.Signals, pid: int, start: int, to_all: bool) -> int:
    if (family if to_all else processes).send(number, pid, start) or number == signal.SIGCONT:
        return 0
    sys.stderr.write(f"process {pid} ended before it could be signalled: run it again\n")
    return 1
