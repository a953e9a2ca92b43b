"""Result types for fault commands, as printed by `--json` and returned by `faultline.Cluster`."""

from collections.abc import Mapping
from typing import Any, NotRequired, TypedDict


class Failure(TypedDict):
    target: str  # "h1", or "h1 worker-0"
    error: str


class Hit(TypedDict):
    host: str
    target: str
    pid: int


class Lasting(TypedDict):
    id: str
    fault: str
    host: str
    target: str
    seconds_left: float
    text: NotRequired[str]


class Measured(TypedDict):
    """The CPU time available to a limited process, as a percentage of one core."""

    host: str
    target: str
    percent: float
    worker_percent: float
    seconds: float
    limit: float | None
    throttled: int


class Gone(TypedDict):
    id: str
    host: str


class Disappeared(Gone):
    """A fault that was already gone when it was due to be healed, and the ``reason`` why."""

    reason: str


class LeftOpen(TypedDict):
    """Traffic with ``peer`` that a partition could not cover on ``host``. ``text`` explains why.

    ``addresses`` lists the peer's addresses, or is empty if they are unknown.
    """

    host: str
    peer: str
    addresses: list[str]
    text: str


class Answer(TypedDict, total=False):
    errors: list[Failure]
    seed: int


class Killed(Answer):
    killed: list[Hit]
    dry_run: bool


class Wiped(Answer):
    wiped: list[Hit]
    dry_run: bool


class Begun(Answer):
    faults: list[Lasting]
    dry_run: bool
    measured: NotRequired[list[Measured]]


class KeptDown(Begun):
    killed: list[Hit]


class PowerCut(KeptDown):
    """The result of a power cut. ``shortened`` gives the bytes lost, by host and file path."""

    shortened: dict[str, dict[str, int]]


class Partitioned(Begun):
    id: str
    seconds: float
    cuts: list[tuple[str, str]]
    links: list[tuple[str, str]]
    firewall: bool
    left_open: list[LeftOpen]
    round_trip_ms: NotRequired[dict[str, dict[str, float | None]]]
    reachability: NotRequired[dict[str, dict[str, bool]]]


class Ended(Answer):
    healed: list[str]
    vanished: NotRequired[list[Disappeared]]


class Healed(Answer):
    """The result of `fab heal`. ``not_healed`` lists hosts where a fault may still be active."""

    healed: list[Gone]
    vanished: NotRequired[list[Disappeared]]
    not_healed: NotRequired[list[str]]
    reachability: NotRequired[dict[str, dict[str, bool]]]
    reachable: NotRequired[bool]
    job: NotRequired[str]
    missing: NotRequired[dict[str, int]]
    needs_repair: NotRequired[bool]


def targets_hit(answer: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Extract the affected targets from a fault command's result."""
    if answer.get("dry_run"):
        return []
    failed = {error["target"] for error in answer.get("errors", ())}
    hits = answer.get("faults") or answer.get("killed") or answer.get("wiped", ())
    return [hit for hit in hits if not failed & {hit["host"], f"{hit['host']} {hit['target']}"}]
