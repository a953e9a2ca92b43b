"""Run a failing schedule once more, and describe each step and the servers after it."""

from __future__ import annotations

import linecache
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from faultline.course.grader.sandbox.sandbox_messages import FILES, Replica, Step
from faultline.course.grader.sandbox.search.scheduler import current
from faultline.course.grader.sandbox.search.servers import Error, Request, pairs
from faultline.course.grader.sandbox.search.simulated_processes import HOME, Failure, Process
from faultline.course.grader.sandbox.search.world import Setup, World, repair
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


class NarratedWorld(World):
    """A patient world that records its ``steps``."""

    def __init__(self, setup: Setup) -> None:
        super().__init__(setup, is_patient=True)
        self.steps: list[Step] = []
        self._is_recording = self._is_ending = False
        self._keys: dict[str, dict[str, list[str]]] = {}
        self._dumps: list[tuple[str, bytes, Replica]] = []
        #: Each process's steps since it last changed anything or slept. They may just be polling.
        self._unsure: dict[Process, list[Step]] = {}
        self._hidden: set[int] = set()
        self._times: dict[int, float] = {}

    def start(self) -> None:
        super().start()
        self._is_recording = True

    def finish(self) -> bool:
        self._is_ending = True
        return super().finish()

    def _turn(self, process: Process) -> None:
        super()._turn(process)
        self._hidden.update(map(id, self._unsure.pop(process, ())))

    def note(
        self, who: Process | str, text: str, where: Iterable[str] = (), **details: Any
    ) -> None:
        if isinstance(who, Process):
            if who.is_quiet() and text != "exits":
                return
            self._unsure.pop(who, None)
            is_repair = "repair" in text or who.call is repair
            who = who.name.replace("driver", "repair") if is_repair else who.name
        lines = []
        for place in [*where][:4]:
            path, _, number = place.rpartition(":")
            lines.append((place, linecache.getline(HOME + path, int(number)).strip()[:LINE]))
        self.steps.append(step := _aside(text))
        step.update(who=who, where=lines, **details)  # type: ignore[call-arg]
        self._times[id(step)] = self.clock.monotonic()
        if not current():  # a simulated thread cannot reach the real servers
            self._look()

    def note_command(self, process: Process, request: Request, reply: Any, fault: str) -> None:
        if not self._is_recording or process.name.startswith("reader"):
            return
        commands = [" ".join(text(word, WORD) for word in words) for words in request.commands]
        what = "; ".join(one[:LINE] + "..." * (len(one) > LINE) for one in commands[:8])
        unsure = self._unsure.get(process, [])
        self.note(process, what, request.where, server=request.link.server.host, fault=fault)
        self.steps[-1]["reply"] = FATES.get(fault) or text(reply)
        if not self.steps[-1]["replicas"] and not process.call and not isinstance(reply, Error):
            self._unsure[process] = [*unsure, self.steps[-1]] if self._is_ending else []

    def _look(self) -> None:
        """Attach the servers that have changed to the last step."""
        for host, server in self.servers.items():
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
        while self.processes:
            self.processes.popitem()[1].kill()
        self._is_recording = False
        # get_counts() may write, so it could not be called while the schedule ran.
        for host, checkpoint, replica in self._dumps:
            if id(replica) in shown and host in self._drivers:
                self.servers[host].restart(checkpoint)
                with suppress(Failure):
                    replica["counts"] = self.read(host)
        return steps

    def conclusion(self) -> str:
        """Say how the replicas differ from the files."""
        expected, sentences = self.expected(), []
        wrong = [counts for counts in self.replicas.values() if counts != expected]
        for counts in [one for at, one in enumerate(wrong) if one not in wrong[:at]]:
            hosts = [host for host, found in self.replicas.items() if found == counts]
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
        files = [(host, name) for host, name in self.files if FILES[name][1].split()[1] == word]
        names = [self.setup.paths[name] for _, name in files]
        if len(files) > 1:
            names = [f"{name} on {host}" for name, (host, _) in zip(names, files, strict=True)]
            return f"{format_list(names)} are different files, and each must be counted once"
        how = f"was added {format_times(number)}" if number else "is missing"
        return f"{names[0]} {how}" if names else ""
