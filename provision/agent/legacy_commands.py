"""The `python -m faults.host...` commands of older versions.

The shell scripts in old fault records still call these commands, and a program's reaper may still
run under its old name. provision/software/wheels.py gives each host stubs that call `main`.
"""

import json
import runpy
import sys
from collections.abc import Callable
from functools import partial

from cgroups import processes
from provision.agent import history
from provision.agent.dedicated_disk import Disk, DiskStep, ManageDisk, locked_disk
from provision.agent.fault_records import Records
from provision.agent.faults import full_disk, nfqueue, power, program_faults
from provision.agent.faults.engine import EndFaults, ListFaults, StartFault
from provision.agent.legacy import ShellFault
from provision.agent.probe import MeasureRoundTrips, Probe, describe
from provision.agent.programs import lifecycle, process_tree
from provision.agent.programs.ready import AwaitReady
from provision.agent.traits import Trait, traits_of

#: The modules that still run as separate programs, and their names in provision/agent/programs/.
MOVED_PROGRAMS = {"reaper": "reaper", "prepare": "prepare", "view": "isolation", "scaler": "scaler"}
EXIT_USAGE = 2


def main(module: str) -> None:
    """Emulate `python -m faults.host.MODULE` or `python -m wc.driver.scaler`."""
    if module in MOVED_PROGRAMS:
        runpy.run_module(f"provision.agent.programs.{MOVED_PROGRAMS[module]}", run_name="__main__")
        return

    # `python -m faults.host ready ARGUMENT` and `python -m faults.host.ready ARGUMENT` both give
    # the words ["ready", ARGUMENT].
    words = sys.argv[1:] if module == "__main__" else [module, *sys.argv[1:]]
    try:
        unready_programs = _run(words)  # only the `ready` command returns any
    except OSError as error:
        sys.exit(str(error))

    if module == "ready" and unready_programs:
        sys.exit(1)
    sys.exit(0)


def _run(words: list[str]) -> list[str] | None:
    """Run the command that fits the words. Only `ready` returns anything."""
    for usage, command in COMMANDS.items():
        arguments = _match(usage, words)
        if arguments is not None:
            return command(*arguments)
    sys.exit(EXIT_USAGE)


def _match(usage: str, words: list[str]) -> list[str] | None:
    """Return the arguments on a command line, or None if it does not fit the usage.

    For example, "halt <folder> ..." fits `halt /data redis`, and gives ["/data", "redis"].
    """
    expected_words = usage.removesuffix("...").split()
    extra_words = words[len(expected_words) :]
    if len(words) < len(expected_words):
        return None
    if extra_words and not usage.endswith("..."):
        return None

    arguments = []
    for expected, word in zip(expected_words, words, strict=False):
        if expected.startswith("<"):
            arguments.append(word)
        elif word != expected:
            return None
    return arguments + extra_words


def _begin(folder: str) -> None:
    """Inject the shell fault that is described on standard input."""
    order = json.load(sys.stdin)
    fault = ShellFault(look=order["before"], do=order["apply"], undo=order["heal"])
    order |= {"kind": order["fault"], "traits": traits_of(order), "fault": fault}

    before = StartFault(**order).run(folder)
    print(json.dumps({"id": order["id"], "before": before}))


def _list(folder: str, *stale_option: str) -> None:
    faults = ListFaults().run(folder)
    if stale_option:
        faults = [fault for fault in faults if fault["stale"]]
    print(json.dumps([{**fault, "heal": ""} for fault in faults]))


def _heal(folder: str, *ids: str) -> None:
    request = EndFaults() if ids == ("--all",) else EndFaults(ids=ids)
    healed = [fault["id"] for fault in request.run(folder)["ended"]]
    print(json.dumps({"healed": healed, "failed": {}}))


def _sweep(folder: str, *_: str) -> None:
    stale_ids = [fault["id"] for fault in ListFaults().run(folder) if fault["stale"]]
    _heal(folder, *stale_ids)


def _history(folder: str, since: str) -> None:
    print(json.dumps(history.since(history.read(folder), float(since))))


def _note(folder: str, kind: str, target: str, text: str, at: str) -> None:
    """Log a fault that has no duration."""
    entry = history.FaultEntry(
        id=f"{kind}-{target}-{at}",
        fault=kind,
        target=target,
        text=text,
        began=float(at),
        ended=float(at),
    )
    history.add(folder, entry)


def _identify_process(pid: str) -> None:
    print(pid, processes.look(int(pid)).start)


def _identify_program(name: str, folder: str) -> None:
    pid, start = program_faults.identify(folder, name)
    print(pid, start)


def _list_tree(pid: str) -> None:
    members = process_tree.of(processes.look(int(pid)), with_children=True).members()
    print("\n".join(f"{member.pid} {member.start} {member.name}" for member in members))


def _signal(name: str, pid: str, start: str, *group_option: str) -> None:
    """Send the signal STOP, CONT or KILL to a program."""
    main_process = processes.find(int(pid), int(start))
    with_children = bool(group_option)
    if name != "CONT" and not main_process.is_alive:
        raise OSError(f"Process {pid} exited before it could be signalled. Try again.")

    if name == "CONT":
        process_tree.of(main_process, with_children=with_children).resume()
    elif name == "STOP":
        process_tree.of(main_process, with_children=with_children).pause()
    else:
        process_tree.kill_program(main_process, with_children=with_children)


def _probe(seconds: str, *words: str) -> None:
    """Try to connect to each target. The last word may be the directory of blocked connections."""
    targets = list(words)
    cuts = targets.pop() if targets[-1].startswith("/") else ""

    errors = Probe(targets=targets, seconds=float(seconds), cuts=cuts).run("")
    print(json.dumps({target: describe(error) for target, error in errors.items()}))


def _measure_round_trips(seconds: str, *targets: str) -> None:
    print(json.dumps(MeasureRoundTrips(targets=targets, seconds=float(seconds)).run("")))


def _await_ready(seconds: str, folder: str, *assignments: str) -> list[str]:
    """Wait for programs, each given as NAME=CHECK, and return those that are not ready."""
    checks = {}
    for assignment in assignments:
        name, _, check = assignment.partition("=")
        checks[name] = check

    not_ready = AwaitReady(checks=checks, seconds=float(seconds)).run(folder)
    print(json.dumps({name: problem["reason"] for name, problem in not_ready.items()}))
    return list(not_ready)


def _delay(_fault_id: str, *numbers: str) -> None:
    daemon = nfqueue.start(*map(float, numbers))
    print(daemon.pid, daemon.queue_number)


def _cut_power(folder: str) -> None:
    losses = power.FinishPowerCut().run(folder)
    print(json.dumps([losses["killed"], losses["shortened"]]))


def _freeze(folder: str, moment: str) -> None:
    power.freeze(folder, float(moment))


def _power_on(folder: str, *_: str) -> None:
    power_cuts = [
        record.id for record in Records(folder).all() if Trait.POWERS_OFF in record.traits
    ]
    power.power_on(folder, ending=power_cuts)


def _with_locked_disk(action: Callable[[Disk], None], folder: str) -> None:
    with locked_disk(folder) as disk:
        action(disk)


def _manage_disk(step: DiskStep, folder: str, *sizes: str) -> None:
    size = int(sizes[0]) if sizes else None
    ManageDisk(step=step, size=size).run(folder)


def _halt(folder: str, name: str, *options: str) -> None:
    lifecycle.stop(folder, [name], kill="--kill" in options)


def _restart(folder: str, *words: str) -> None:
    names = [word for word in words if word != "--empty"]
    lifecycle.RestartPrograms(names=names, empty="--empty" in words).run(folder)


#: Each command's function receives the words in angle brackets, and then any that "..." stands for.
COMMANDS: dict[str, Callable[..., list[str] | None]] = {
    "begin --data <folder>": _begin,
    "list --data <folder> ...": _list,
    "heal --data <folder> ...": _heal,
    "sweep --data <folder> ...": _sweep,
    "history --data <folder> --since <time>": _history,
    "note --data <folder> <kind> <target> <text> <time>": _note,
    "identify <pid>": _identify_process,
    "identify <program> --data <folder>": _identify_program,
    "family <pid>": _list_tree,
    "signal STOP <pid> <start> ...": partial(_signal, "STOP"),
    "signal CONT <pid> <start> ...": partial(_signal, "CONT"),
    "signal KILL <pid> <start> ...": partial(_signal, "KILL"),
    "probe <seconds> ...": _probe,
    "round_trip <seconds> ...": _measure_round_trips,
    "ready <seconds> <folder> ...": _await_ready,
    "delay <fault> ...": _delay,
    "power cut <folder>": _cut_power,
    "power freeze <folder> <time>": _freeze,
    "power on <folder> ...": _power_on,
    "filler fill <folder>": partial(_with_locked_disk, full_disk.fill),
    "filler remove <folder>": partial(_with_locked_disk, full_disk.remove),
    "disk <step> <folder> ...": _manage_disk,
    "halt <folder> <program> ...": _halt,
    "restart <folder> ...": _restart,
}
