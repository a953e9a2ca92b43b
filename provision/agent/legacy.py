"""The faults and commands that the agent keeps for older versions. Other requests never import it.

A fault that was injected before an upgrade must still heal, which takes three things:

- Its record is converted when it is read (legacy_records.py).
- Hosts still provide the `python -m faults.host...` commands that its shell scripts call (`main`,
  and provision/software/wheels.py). A program's reaper may also still run under that name.
- Its timer reads all records and requires the "heal" key, so new records have an empty one.

In the other direction, the controller may talk to an older agent. The fields that such an agent
leaves out of its replies are marked `NotRequired`.
"""

import json
import os
import runpy
import sys
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from typing import Any

from cgroups import processes
from provision.agent import history, system_commands
from provision.agent.dedicated_disk import Disk, ManageDisk
from provision.agent.fault_records import Record, Records
from provision.agent.faults import full_disk, iptables, nfqueue, power, program_faults, tc
from provision.agent.faults.engine import EndFaults, ListFaults, StartFault
from provision.agent.faults.fault import Fault
from provision.agent.faults.partition_faults import Hold, Partition
from provision.agent.probe import MeasureRoundTrips, Probe, describe
from provision.agent.programs import lifecycle, process_tree
from provision.agent.programs.ready import AwaitReady


class SharedChainPartition(Partition):
    """A partition from the time when all faults shared their chains. It can only be healed.

    It has at most one tc queue, and does not know the queue's device.
    """

    cluster: str
    rules: Sequence[iptables.Rule]
    ports: Sequence[int] = ()
    hold: Hold | None = None
    queue: tc.Queue | None = None

    def heal(self, folder: str, record: Record) -> None:
        with ExitStack() as steps:  # runs every step, from last to first, even if one fails
            if self.queue:
                steps.callback(_remove_queue, self.queue)
            steps.callback(remove_shared, self.cluster, record.id, self.rules)
            if record.before:
                steps.callback(nfqueue.stop, *record.before[1:])


def _remove_queue(queue: tc.Queue) -> None:
    tc.remove([queue | {"device": device} for device in tc.root_handles()])


def remove_shared(cluster: str, fault: str, rules: Sequence[iptables.Rule]) -> None:
    """Remove a fault's rules from the shared chains, and delete any chain that has no others."""
    with ExitStack() as steps:
        for shared in {iptables.chain(cluster, "", rule) for rule in rules}:
            steps.callback(_remove_from, shared, fault)


def _remove_from(shared: iptables.Chain, fault: str) -> None:
    shared.try_change(f"-N {shared.name}")  # listing a missing chain would fail
    listing = system_commands.run("iptables", "-w", "-t", shared.table, "-S", shared.name)
    present = listing.splitlines()[1:]
    ours = [rule for rule in present if fault in rule.replace('"', "").split()]
    if ours == present:
        shared.delete()
    else:
        shared.change(*(f"-D{rule.removeprefix('-A')}" for rule in ours))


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

    def clean_up_after_reboot(self, folder: str, record: Record) -> None:
        with suppress(OSError):  # the script may expect a process that no longer exists
            _shell(self.undo, "")


def _shell(command: str, before: str) -> str:
    return system_commands.run(
        "sh", "-c", command, cwd="/", env={**os.environ, "FAULT_BEFORE": before}
    )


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
            return history.since(history.read(data), float(since))
        case ["note", "--data", data, fault, target, text, at]:
            names = {"id": f"{fault}-{target}-{at}", "fault": fault, "target": target, "text": text}
            history.add(data, names | dict.fromkeys(("began", "ended"), float(at)))
        case ["identify", pid]:
            return f"{pid} {processes.look(int(pid)).start}"
        case ["identify", name, "--data", data]:
            return "{} {}".format(*program_faults.identify(data, name))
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
            lifecycle.stop(data, [name], kill="--kill" in options)
        case ["restart", data, *names]:
            programs = [name for name in names if name != "--empty"]
            lifecycle.RestartPrograms(names=programs, empty="--empty" in names).run(data)
        case _:
            sys.exit(2)
    return None
