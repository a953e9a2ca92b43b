"""Work out from a recorded run whether a fault came in time to affect the job."""

from __future__ import annotations

from dataclasses import dataclass

from faultline.cluster.faults.kind import Kind
from faultline.cluster.faults.registry import KINDS
from faultline.cluster.runs.events import Event
from faultline.cluster.runs.run_folders import Run
from faultline.cluster.wc_client.job_hosts import Answer
from faultline_common.wording import plural

#: What each kind of run calls its inputs.
INPUT_NAMES = {"job": "split", "stream": "file"}


@dataclass(frozen=True)
class FaultTarget:
    """What a fault has hit, such as `worker-0` on `h1`. Only a lasting fault has an ID."""

    host: str
    name: str
    fault_id: str | None

    @classmethod
    def from_json(cls, hit: Answer) -> FaultTarget:
        return cls(host=hit["host"], name=hit["target"], fault_id=hit.get("id"))


@dataclass(frozen=True)
class Injection:
    """A fault's command line, without `fab`, and the targets that it hit."""

    command_line: str
    targets: list[FaultTarget]


def describe_effect(injection: Injection, run: Run, workers: int) -> str | None:
    """Describe how a fault affected a run, or return None if it came too late to have an effect."""
    events = run.read_events()
    command, _, _ = injection.command_line.partition(" ")
    kind = KINDS[command]

    fires_later = kind.firings is not None
    if fires_later:
        return _describe_crashes(command, injection.targets, events)

    remaining = min(_inputs_remaining(kind, target, events) for target in injection.targets)
    if _came_in_time(kind, remaining, workers):
        return f"{command}: {remaining:,} of {_describe_inputs(run)} remaining"
    return None


def _describe_crashes(command: str, targets: list[FaultTarget], events: list[Event]) -> str | None:
    """Say how many of the targeted workers crashed, or return None if none did."""
    crashed = _count_crashed(targets, events)
    if crashed == 0:
        return None
    return f"{command}: {crashed} of {plural(len(targets), 'worker')} crashed"


def _came_in_time(kind: Kind, inputs_remaining: int, workers: int) -> bool:
    """Return whether so much input remained that a fault must have affected the job."""
    if kind.program == "worker":
        # Workers share their queues, so they are all busy while there are more splits than workers.
        return inputs_remaining > workers
    return inputs_remaining > 0


def _describe_inputs(run: Run) -> str:
    """Return the size of a run's input, such as "800 splits"."""
    unit = run.facts.get("unit") or INPUT_NAMES[run.facts["kind"]]
    return plural(run.facts["inputs"], unit)


def _inputs_remaining(kind: Kind, target: FaultTarget, events: list[Event]) -> int:
    """Return how many inputs were still uncounted when a fault was injected.

    Return 0 if the run had already finished.
    """
    # A fault without an ID, such as a kill, is found by how the IDs of its events begin.
    id_prefix = target.fault_id or kind.id(target.name, "")
    remaining = [
        event["left"]
        for event in events
        if event["host"] == target.host and event.get("id", "").startswith(id_prefix)
    ]
    return max(remaining, default=0)


def _count_crashed(targets: list[FaultTarget], events: list[Event]) -> int:
    """Return how many of the targeted workers exited during a run."""
    exited = set()
    for event in events:
        if event["kind"] in ("worker-gone", "worker-back"):
            worker, _, _ = event["text"].partition(" ")
            exited.add((event["host"], worker))

    targeted = {(target.host, target.name) for target in targets}
    return len(targeted & exited)
