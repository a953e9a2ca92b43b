"""Check that each fault was injected early enough to affect the job, using the run's event log.

Workers share their queues, so they are all busy as long as there are more splits than workers. A
fault injected into a worker during that time must have affected the job.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any

from cgroups.common.wording import plural
from faultline.faults.answers import targets_hit
from faultline.faults.kind import Kind
from faultline.faults.table import KINDS
from faultline.runs.run import Run
from faultline.wc_client.hosts import Answer

#: What each kind of run calls its inputs.
UNITS = {"job": "split", "stream": "file"}


@dataclass(frozen=True)
class Fault:
    """An injected fault, with its command line (without `fab`) and the command's JSON output."""

    command: str
    answer: Answer

    @property
    def kind(self) -> str:
        return self.command.partition(" ")[0]

    @property
    def targets(self) -> list[Answer]:
        return targets_hit(self.answer)


def effect(fault: Fault, run: Run, workers: int) -> str:
    """Describe how a fault affected a run, or return "" if it came too late to have an effect."""
    lines = (run.path / "events.jsonl").read_text().splitlines()
    events: list[dict[str, Any]] = [json.loads(line) for line in lines]
    kind = KINDS[fault.kind]
    if kind.firings:
        died = _died(fault, events)
        text = f"{died} of {plural(len(fault.targets), 'worker')} crashed"
        return f"{fault.kind}: {text}" if died else ""
    left = min(_left(kind, target, events) for target in fault.targets)
    inputs = plural(run.facts["inputs"], UNITS[run.facts["kind"]])
    idle = workers if kind.program == "worker" else 0
    return f"{fault.kind}: {left:,} of {inputs} remaining" if left > idle else ""


def _left(kind: Kind, target: Answer, events: list[dict[str, Any]]) -> int:
    """Return how many inputs were still uncounted when a fault was injected.

    Return 0 if the run had already finished.
    """
    name = target.get("id", kind.id(target["target"], ""))
    return max(
        (
            event["left"]
            for event in events
            if event["host"] == target["host"] and event.get("id", "").startswith(name)
        ),
        default=0,
    )


def _died(fault: Fault, events: list[dict[str, Any]]) -> int:
    ended = {
        (event["host"], event["text"].partition(" ")[0])
        for event in events
        if event["kind"] in ("worker-gone", "worker-back")
    }
    return len(ended & {(target["host"], target["target"]) for target in fault.targets})
