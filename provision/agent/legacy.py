"""Backward compatibility for the `python -m faults.host...` commands from older versions.

Hosts still provide these commands (see provision/build/wheels.py) because faults injected before an
upgrade need them in order to heal. The current version does not use them.
"""

import json
import os
import runpy
import sys
from collections.abc import Sequence
from typing import Any

from cgroups import processes
from provision.agent import commands
from provision.agent.disk import Disk, ManageDisk
from provision.agent.faults import full_disk, nfqueue, power, process
from provision.agent.faults.engine import EndFaults, ListFaults, StartFault
from provision.agent.faults.fault import Fault
from provision.agent.probe import MeasureRoundTrips, Probe, describe
from provision.agent.programs import lifecycle, process_tree, stopping
from provision.agent.programs.ready import AwaitReady
from provision.agent.records import history
from provision.agent.records.records import Record, Records


class ShellFault(Fault):
    """A fault defined by three shell commands.

    The `look` command runs first, `do` injects the fault, and `undo` heals it. The output of `look`
    is passed to the other two commands in $FAULT_BEFORE.
    """

    look: str = ":"
    do: str = ":"
    undo: str = ":"
    ports: Sequence[int] = ()

    def prepare(self, folder: str) -> str:
        return _shell(self.look, "").strip()

    def inject(self, folder: str, record: Record) -> None:
        _shell(self.do, record.before)

    def heal(self, folder: str, record: Record) -> None:
        _shell(self.undo, record.before)


def _shell(command: str, before: str) -> str:
    return commands.run("sh", "-c", command, cwd="/", env={**os.environ, "FAULT_BEFORE": before})


def main(module: str) -> None:
    """Emulate `python -m faults.host.MODULE` or `python -m wc.driver.scaler`."""
    if module in ("reaper", "prepare", "view", "scaler"):
        name = "isolation" if module == "view" else module
        runpy.run_module(f"provision.agent.programs.{name}", run_name="__main__")
        return
    try:
        result = _run(sys.argv[1:] if module == "__main__" else [module, *sys.argv[1:]])
    except OSError as error:
        sys.exit(str(error))
    if result is not None:
        print(result if isinstance(result, str) else json.dumps(result))
    sys.exit(1 if module == "ready" and result else 0)


def _run(words: list[Any]) -> Any:
    match words:
        case ["begin", "--data", data]:
            order = json.load(sys.stdin)
            fault = ShellFault(look=order["before"], do=order["apply"], undo=order["heal"])
            order |= {"kind": order["fault"], "fault": fault}
            return {"id": order["id"], "before": StartFault(**order).run(data)}
        case ["list", "--data", data, *stale]:
            return [f | {"heal": ""} for f in ListFaults().run(data) if f["stale"] or not stale]
        case [("heal" | "sweep") as verb, "--data", data, *ids]:
            if verb == "sweep":
                ids = [one["id"] for one in ListFaults().run(data) if one["stale"]]
            ended = EndFaults(ids=None if ids == ["--all"] else ids).run(data)["ended"]
            return {"healed": [one["id"] for one in ended], "failed": {}}
        case ["history", "--data", data, "--since", since]:
            return history.since(history.read(Records(data).folder), float(since))
        case ["note", "--data", data, fault, target, text, at]:
            names = {"id": f"{fault}-{target}-{at}", "fault": fault, "target": target, "text": text}
            history.add(Records(data).folder, names | dict.fromkeys(("began", "ended"), float(at)))
        case ["identify", pid]:
            return f"{pid} {processes.look(int(pid)).start}"
        case ["identify", name, "--data", data]:
            return "{} {}".format(*process.identify(data, name))
        case ["family", pid]:
            members = process_tree.of(processes.look(int(pid)), with_children=True).members()
            return "\n".join(f"{one.pid} {one.start} {one.name}" for one in members)
        case ["signal", ("STOP" | "CONT" | "KILL") as name, pid, start, *group]:
            main = processes.find(int(pid), int(start))
            if name == "CONT":
                process_tree.of(main, with_children=bool(group)).resume()
            elif not main.is_alive:
                raise OSError(f"Process {pid} exited before it could be signalled. Try again.")
            elif name == "STOP":
                process_tree.of(main, with_children=bool(group)).pause()
            else:
                process_tree.kill_program(main, with_children=bool(group))
        case ["probe", seconds, *targets]:
            cuts = targets.pop() if targets[-1].startswith("/") else ""
            errors = Probe(targets=targets, seconds=float(seconds), cuts=cuts).run("")
            return {target: describe(error) for target, error in errors.items()}
        case ["round_trip", seconds, *targets]:
            return MeasureRoundTrips(targets=targets, seconds=float(seconds)).run("")
        case ["ready", seconds, data, *checks]:
            by_name = dict(check.partition("=")[::2] for check in checks)
            request = AwaitReady(checks=by_name, seconds=float(seconds))
            return {name: why["reason"] for name, why in request.run(data).items()}
        case ["delay", _, *numbers]:
            return "{1} {0}".format(*nfqueue.start(*map(float, numbers)))
        case ["power", "cut", data]:
            return list(power.FinishPowerCut().run(data).values())
        case ["power", "freeze", data, moment]:
            power.freeze(data, float(moment))
        case ["power", "on", data, *_]:
            power.power_on(data, [r.id for r in Records(data).all() if r.fault == "power-cut"])
        case ["filler", verb, data]:
            with (disk := Disk(data)).lock():
                {"fill": full_disk.fill, "remove": full_disk.remove}[verb](disk)
        case ["disk", step, data, *sizes]:
            ManageDisk(step=step, size=int(sizes[0]) if sizes else None).run(data)
        case ["halt", data, name, *options]:
            stopping.stop(data, [name], kill="--kill" in options)
        case ["restart", data, *names]:
            programs = [name for name in names if name != "--empty"]
            lifecycle.RestartPrograms(names=programs, empty="--empty" in names).run(data)
        case _:
            sys.exit(2)
    return None
