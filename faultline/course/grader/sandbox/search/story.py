"""Run a failing schedule once more, and describe each step and the servers after it."""

from __future__ import annotations

import linecache
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from faultline.course.grader.sandbox.sandbox_messages import Replica, Step
from faultline.course.grader.sandbox.search import world_events as events
from faultline.course.grader.sandbox.search.replicated_world import repair
from faultline.course.grader.sandbox.search.scheduler import current
from faultline.course.grader.sandbox.search.servers import Error, pairs
from faultline.course.grader.sandbox.search.simulated_processes import HOME, Failure, Process
from faultline.course.grader.sandbox.search.world import Setup
from faultline_common.reporting.formats import format_list, format_times
from faultline_common.wording import plural

#: The most characters to show of one value and of a whole command, and the most steps to show.
WORD, LINE, STEPS = 60, 160, 150
FATES = {
    "request": "the request is lost",
    "reply": "the command runs, but its reply is lost",
    "reset": "the restart has broken the connection",
}


def text(value: Any, width: int = LINE) -> str:
    """Format a Redis value on one line."""
    if isinstance(value, list):
        items = (text(one, LINE if isinstance(one, list) else WORD) for one in value)
        result = f"[{', '.join(items)}]"
    elif isinstance(value, bytes):
        result = " ".join(value.decode(errors="surrogateescape").split()) or '""'
        result = result if result.isprintable() else repr(value)
        result = f"error: {result}" if isinstance(value, Error) else result
    else:
        result = "nil" if value is None else str(value)
    return result if len(result) <= width or isinstance(value, Error) else f"{result[:width]}..."


def _aside(what: str) -> Step:
    return Step(who="", where=[], what=what, server="", reply="", fault="", replicas={})


def _title(process: Process) -> str:
    return f"repair on {process.host}" if process.call is repair else process.name


class Narrator:
    """Observes a patient ``world``, and records its ``steps``."""

    def __init__(self, setup: Setup) -> None:
        self.world = setup.new_world(is_patient=True, observer=self._observe)
        self.steps: list[Step] = []
        self._is_ending = False
        self._keys: dict[str, dict[str, list[str]]] = {}
        self._dumps: list[tuple[str, bytes, Replica]] = []
        #: Each process's steps since it last changed anything or slept. They may just be polling.
        self._unsure: dict[Process, list[Step]] = {}
        self._hidden: set[int] = set()
        self._times: dict[int, float] = {}

    def _observe(self, event: events.Event) -> None:  # noqa: C901, PLR0912
        match event:
            case events.CommandSent():
                self._note_command(event)
            case events.TurnEnded(process):
                self._hidden.update(map(id, self._unsure.pop(process, ())))
            case events.ProcessNoted(process, what, where):
                self._note_process(process, what, where)
            case events.ProcessExited(process):
                self._unsure.pop(process, None)
                self._note(_title(process), "exits")
            case events.ProcessKilled(process, where):
                self._note_process(process, "is killed", where, fault="kill")
            case events.ProcessStuck(process, where):
                self._note_process(process, "is here when the grader gives up", where)
            case events.WorkerReplaced(process):
                self._note(process.name, "is replaced by a new process")
            case events.FileAdded(process, file):
                contents = file.source.text[:40]
                self._note_process(process, f"adds {file.path}, which contains {contents!r}")
            case events.RepairStarted(process, is_final):
                what = "starts the final read repair" if is_final else "starts read repair"
                self._note(f"repair on {process.host}", what)
            case events.CheckpointSaved(host):
                self._note(f"server on {host}", "saves a checkpoint")
            case events.ServerRolledBack(host):
                self._note(f"server on {host}", "restarts from its checkpoint", fault="restore")
            case events.ProcessesStalled():
                self._note("", "all processes stall", fault="wait")
            case events.FaultsEnded():
                self._is_ending = True
                self._note("", "no more faults: all processes run, and idle polling is not shown")

    def _note_process(
        self, process: Process, text: str, where: Iterable[str] = (), **details: Any
    ) -> None:
        if not process.is_quiet():
            self._unsure.pop(process, None)
            self._note(_title(process), text, where, **details)

    def _note(self, who: str, text: str, where: Iterable[str] = (), **details: Any) -> None:
        lines = []
        for place in [*where][:4]:
            path, _, number = place.rpartition(":")
            lines.append((place, linecache.getline(HOME + path, int(number)).strip()[:LINE]))
        self.steps.append(step := _aside(text))
        step.update(who=who, where=lines, **details)  # type: ignore[call-arg]
        self._times[id(step)] = self.world.clock.monotonic()
        if not current():  # a simulated thread cannot reach the real servers
            self._look()

    def _note_command(self, event: events.CommandSent) -> None:
        process, request, reply = event.process, event.request, event.reply
        fault = event.loss or ""
        commands = [" ".join(text(word, WORD) for word in words) for words in request.commands]
        what = "; ".join(one[:LINE] + "..." * (len(one) > LINE) for one in commands[:8])
        unsure = self._unsure.get(process, [])
        host = request.link.server.host
        self._note_process(process, what, request.where, server=host, fault=fault)
        self.steps[-1]["reply"] = FATES.get(fault) or text(reply)
        if not self.steps[-1]["replicas"] and not process.call and not isinstance(reply, Error):
            self._unsure[process] = [*unsure, self.steps[-1]] if self._is_ending else []

    def _look(self) -> None:
        """Attach the servers that have changed to the last step."""
        for host, server in self.world.servers.items():
            keys = {}
            for key, kind, value in server.contents():
                rows = [*pairs(value)] if kind in (b"hash", b"zset") else []
                items = [f"{text(k, WORD)}: {text(v, WORD)}" for k, v in rows[:30]]
                values = sorted(value) if kind == b"set" else value
                values = values if isinstance(values, list) else [values]
                keys[text(key, WORD)] = items or [text(one) for one in values[:30]]
            if keys != self._keys.get(host):
                replica = self.steps[-1]["replicas"][host] = Replica(keys=keys, counts={})
                self._keys[host] = keys
                self._dumps.append((host, server.save(), replica))

    def story(self) -> list[Step]:
        """Return the steps that matter. Reading their counts ends the world."""
        steps: list[Step] = []
        for step in [one for one in self.steps if id(one) not in self._hidden]:
            if steps and (seconds := self._times[id(step)] - self._times[id(steps[-1])]) >= 1.5:
                steps.append(_aside(f"{seconds:.0f} s later"))
            steps.append(step)
        if (extra := len(steps) - STEPS) > 0:
            gap = _aside(f"{plural(extra, 'step is', 'steps are')} left out")
            for step in steps[STEPS - 10 : -10]:
                gap["replicas"] |= step["replicas"]
            steps[STEPS - 10 : -10] = [gap]
        shown = {id(replica) for step in steps for replica in step["replicas"].values()}
        self.world.kill_processes()
        # get_counts() may write, so it could not be called while the schedule ran.
        for host, checkpoint, replica in self._dumps:
            if id(replica) in shown and host in self.world.drivers:
                self.world.servers[host].restart(checkpoint)
                with suppress(Failure):
                    replica["counts"] = self.world.read(host)
        return steps

    def conclusion(self) -> str:
        """Say how the replicas differ from the files."""
        expected, sentences = self.world.expected(), []
        wrong = [counts for counts in self.world.replicas.values() if counts != expected]
        for counts in [one for at, one in enumerate(wrong) if one not in wrong[:at]]:
            hosts = [host for host, found in self.world.replicas.items() if found == counts]
            words = [w for w in sorted({*expected, *counts}) if expected[w] != counts.get(w, 0)]
            found = format_list(f"{w[:WORD]}={counts.get(w, 0)}" for w in words[:6])
            right = format_list(f"{w[:WORD]}={expected[w]}" for w in words[:6])
            reasons = format_list(filter(None, (self._explain(w, counts.get(w, 0)) for w in words)))
            sentences.append(
                f"{format_list(hosts)} end{'s' * (len(hosts) == 1)} with {found}, but the files "
                f"contain {right}{': ' * bool(reasons)}{reasons}."
            )
        return " ".join(sentences)

    def _explain(self, word: str, number: int) -> str:
        files = [file for file in self.world.files if file.source.marker == word]
        names = [file.path for file in files]
        if len(files) > 1:
            names = [f"{file.path} on {file.host}" for file in files]
            return f"{format_list(names)} are different files, and each must be counted once"
        how = f"was added {format_times(number)}" if number else "is missing"
        return f"{names[0]} {how}" if names else ""
