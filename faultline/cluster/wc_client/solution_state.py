"""Decode what a solution's driver says about its replica (see faultline/course/solution/host/).

The result is a `HostState` in which each file is a split, so `status`, the dashboard and the
metrics treat a solution like faultline's own word count.
"""

from __future__ import annotations

from typing import NotRequired, TypedDict

from wc.protocol.replies import (
    HostState,
    JobFacts,
    OriginFacts,
    RedisFacts,
    SolutionFacts,
    StreamFacts,
    blank_state,
)


class DriverFiles(TypedDict):
    """How many recognizable files one host has added, and how many of them the replica has."""

    total: int
    applied: int


class DriverJob(TypedDict):
    """What a driver knows about the current job. `JobFacts` describes the keys.

    The optional keys are only present if the driver has read the replica's counts.
    """

    name: str
    created: float
    digest: str
    published: bool
    origins: dict[str, DriverFiles]
    stream: StreamFacts | None
    solution: SolutionFacts
    dots: NotRequired[dict[str, str]]
    earlier_dots: NotRequired[dict[str, str]]
    counts: NotRequired[dict[str, int | None]]


class DriverState(TypedDict, total=False):
    """A driver's reply to `state` or `progress`. `HostState` describes the keys.

    If there is an `error`, the reply has whatever the driver had found out before it occurred.
    """

    reachable: bool
    redis: RedisFacts
    job: DriverJob | None
    problems: dict[str, str]
    error: str


def decode(reply: DriverState) -> HostState:
    """Return the state of the host whose driver has sent a reply."""
    state = blank_state()
    state["reachable"] = reply.get("reachable", False)
    state["redis"] = reply.get("redis")
    state["problems"] = reply.get("problems", {})

    if "error" in reply:
        state["error"] = reply["error"]
    if job := reply.get("job"):
        state["job"] = _job_facts(job)
    return state


def _job_facts(job: DriverJob) -> JobFacts:
    facts = JobFacts(
        name=job["name"],
        created=job["created"],
        digest=job["digest"],
        origins={host: _origin_facts(files) for host, files in job["origins"].items()},
        stream=job["stream"],
        solution=job["solution"],
        published=job["published"],
        # A solution only repairs its replicas when it is asked to.
        manual_repair=True,
        # Only faultline's own word count keeps track of the rest.
        stats={},
        dead={},
        outcome=None,
        has_ever_ended=False,
        shared=False,
        losses={"recounted": 0, "copied": 0},
        extent=None,
        troubles={},
        saved=None,
    )

    if "dots" in job:
        facts["dots"] = job["dots"]
    if "earlier_dots" in job:
        facts["earlier_dots"] = job["earlier_dots"]
    if "counts" in job:
        facts["counts"] = job["counts"]
    return facts


def _origin_facts(files: DriverFiles) -> OriginFacts:
    """Describe one host's files. A solution never dead-letters, compacts or retracts a file."""
    return OriginFacts(
        total=files["total"],
        applied=files["applied"],
        dead=0,
        folded=0,
        settled=False,
        revision=0,
        retracted=0,
        retracted_total=0,
        retracted_unapplied=0,
        digest="",
    )
