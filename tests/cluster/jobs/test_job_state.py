"""Computing a job's state, and what it is waiting for, from the hosts' responses."""

from __future__ import annotations

from copy import deepcopy
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from faultline.cluster.counts.words import title, with_job_state
from faultline.cluster.jobs.progress.explanations import main_cause
from faultline.cluster.jobs.progress.job_progress import progress_notes
from faultline.cluster.jobs.progress.job_queries import job_state
from faultline.cluster.jobs.progress.job_state import merge_troubles
from wc.crdt import bitmap
from wc.crdt.dot_sets import DotSets, encode
from wc.protocol.host_state import HostState, JobFacts, OriginFacts
from wc.protocol.job_progress import Outcome

OUTCOME = {"ended": 2.0, "away": []}


def origin(total: int | None, applied: int, dead: int = 0, **more: Any) -> OriginFacts:
    """Return a replica's record of the splits that were enqueued by one host."""
    return OriginFacts(total=total, applied=applied, dead=dead, **more)


def host_state(job: dict[str, Any] | None, *, reachable: bool = True, **fields: Any) -> HostState:
    """Return the state of a host. ``job`` has the fields of its job."""
    facts = JobFacts(**deepcopy(job)) if job else None
    if facts and facts.outcome:
        facts.outcome = with_outcome_defaults(facts.outcome)
    return HostState(reachable=reachable, job=facts, **fields)


def with_outcome_defaults(outcome: dict[str, Any]) -> Outcome:
    """Complete the outcome of a job that has only finished once."""
    fields = {"counted": outcome["ended"]} | outcome
    return msgspec.convert({"first": fields} | fields, Outcome)


def answer(*, published: bool = True, ended: bool = True, **changes: Any) -> HostState:
    """Return a host's response. By default, it has all 4 splits from h1 and all 5 from h2."""
    job = {
        "name": "books",
        "created": 1.0,
        "digest": "d",
        "published": published,
        "dead": {},
        "outcome": OUTCOME if ended else None,
        "origins": {"h1": origin(4, 4), "h2": origin(5, 5)},
    }
    origins = job["origins"] | {name: changes.pop(name) for name in ("h1", "h2") if name in changes}
    dots = {name: first_splits(facts) for name, facts in origins.items()}
    return host_state(job | {"origins": origins, "dots": encode(dots)} | changes)


def first_splits(facts: OriginFacts) -> DotSets:
    """Return a replica's splits, assuming that those with the lowest numbers were retracted."""
    unapplied = bitmap.bits_up_to(facts.retracted_unapplied)
    settled = bitmap.bits_up_to(facts.applied + facts.retracted_unapplied)
    return DotSets(bitmap.difference(settled, unapplied), bitmap.bits_up_to(facts.retracted))


SILENT = host_state(None, reachable=False, error="timed out")
UNAWARE = host_state(None)
DEAD = {"h1/3": {"error": "not UTF-8"}}


@pytest.mark.parametrize(
    ("h1", "h2", "state", "waits_for"),
    [
        (answer(), answer(), "complete", []),
        # An unreachable replica does not delay the job, because it catches up when it returns.
        (answer(), SILENT, "complete", []),
        (
            answer(published=False, ended=False, h2=origin(None, 1)),
            answer(published=False, ended=False, h2=origin(None, 3)),
            "enqueueing",
            ["h2 to enqueue all its splits"],
        ),
        (
            answer(published=False, ended=False, h1=origin(4, 3), h2=origin(5, 4)),
            SILENT,
            "counting",
            [
                "1 split from h1 to be counted",
                "1 split from h2 to be counted",
                "h2 to respond: timed out",
            ],
        ),
        # Each replica lacks splits that the other has. Together, they have every split.
        (
            answer(published=False, ended=False, h2=origin(None, 2)),
            answer(published=False, ended=False, h1=origin(None, 1)),
            "converging",
            ["h1 to receive 3 splits", "h2 to receive 3 splits"],
        ),
        # The hosts are partitioned, and h1 has finished the job without h2.
        (
            answer(outcome=OUTCOME | {"away": ["h2"]}),
            answer(published=False, ended=False, h1=origin(4, 0), digest="other"),
            "converging",
            ["h2 to receive 4 splits (the other hosts finished without it)"],
        ),
        (
            answer(),
            answer(digest="other"),
            "converging",
            ["h1 and h2 to agree on which splits they have (see `fab read-repair`)"],
        ),
        (
            answer(h1=origin(4, 4, digest="x")),
            answer(h1=origin(4, 4, digest="y"), digest="other"),
            "converging",
            ["h1 and h2 to agree on the counts from h1 (see `fab read-repair`)"],
        ),
        (answer(), UNAWARE, "converging", ["h2 to receive the job"]),
        (
            answer(),
            answer(published=False, ended=False),
            "publishing",
            ["h2 to publish"],
        ),
        # The job was revised, but no driver has noticed yet, so the replicas are unchanged.
        (answer(), answer(ended=False), "publishing", ["the driver on h2 to finish the job"]),
        (
            answer(dead=DEAD, h1=origin(4, 3, 1)),
            answer(dead=DEAD, h1=origin(4, 3, 1)),
            "incomplete",
            [],
        ),
        # The job is a stream that shed some of its files.
        (answer(outcome=OUTCOME | {"shed": 3}), answer(), "incomplete", []),
        # An update was interrupted, so only h1 has started the new revision.
        (
            answer(ended=False, h1=origin(5, 5, revision=1)),
            answer(ended=False, h1=origin(5, 5, revision=1)),
            "enqueueing",
            ["h2 to pick up the latest changes to the job's files"],
        ),
    ],
)  # fmt: skip
def test_host_responses_determine_the_job_state_and_the_reasons_for_waiting(
    h1: Any, h2: Any, state: str, waits_for: list[str]
) -> None:
    found = job_state("books", {"h1": h1, "h2": h2})
    assert found is not None
    assert (found.state, list(found.waits_for)) == (state, waits_for)
    assert found.complete is (state == "complete")


def test_a_job_with_manual_repair_waits_for_read_repair_if_replicas_differ() -> None:
    h1, h2 = answer(manual_repair=True), answer(manual_repair=True, digest="other")
    found = job_state("books", {"h1": h1, "h2": h2})
    assert found.needs_repair
    assert found.waits_for[0] == "`fab read-repair`: the replicas differ"


def test_retracted_splits_are_left_out_of_the_totals() -> None:
    # One of three splits failed. Its file was retracted, and a new file became the fourth split.
    revised = {"revision": 1, "retracted": 1, "retracted_total": 1, "retracted_unapplied": 1}
    h1 = origin(4, 3, **revised)
    found = job_state("books", {"h1": answer(h1=h1, h2=origin(0, 0, revision=1))})
    assert found is not None
    assert (found.state, found.applied, found.total) == ("complete", 3, 3)
    # The totals stay at 3 even if the retracted split was counted and h2 lacks the retraction.
    applied = replace(h1, applied=4, retracted_unapplied=0)
    late = replace(applied, retracted=0)
    states = {
        "h1": answer(h1=applied, h2=origin(0, 0, revision=1)),
        "h2": answer(h1=late, h2=origin(0, 0, revision=1)),
    }
    found = job_state("books", states)
    assert found is not None
    assert (found.state, found.applied, found.total) == ("converging", 3, 3)
    assert found.waits_for == ("h2 to receive 1 retraction",)


def test_splits_are_not_called_uncounted_if_the_replicas_have_them_all_between_them() -> None:
    def holding(*seqs: int) -> Any:
        dots = encode({"h1": DotSets(bitmap.from_members(seqs))})
        origins = {"h1": origin(4, len(seqs))}
        return answer(published=False, ended=False, origins=origins, dots=dots, digest=str(seqs))

    found = job_state("books", {"h1": holding(1, 2), "h2": holding(3, 4)})
    assert (found.state, found.applied, found.total) == ("converging", 4, 4)


def test_fab_top_and_fab_start_job_agree_on_what_a_job_is_waiting_for() -> None:
    found = job_state("books", {"h1": answer(), "h2": UNAWARE})
    words = {"job": "books", "host": "h1", "applied": 9, "total": 9, "complete": False}
    assert [*title(with_job_state(words, found))] == [
        "books on h1: converging, 9/9 splits",
        "It is waiting for h2 to receive the job.",
    ]
    assert progress_notes(found) == ["It is waiting for h2 to receive the job."]


CUT = {"h1": {"h1": True, "h2": False}, "h2": {"h1": False, "h2": True}}
COUNTING = {"published": False, "ended": False, "h1": origin(4, 3), "h2": origin(5, 4)}
BEHIND = COUNTING | {"h2": origin(5, 2)}
TIMEOUTS = {"replica h2": "Timeout"}


@pytest.mark.parametrize(
    ("h1", "h2", "links", "cause"),
    [
        (answer(), answer(), CUT, ""),
        (answer(**COUNTING), answer(**COUNTING), {}, "It is waiting for 2 splits to be counted."),
        (
            answer(**COUNTING, troubles=TIMEOUTS),
            answer(**COUNTING),
            CUT,
            "The network is partitioned. Run `fab heal` to reconnect the hosts.",
        ),
        (
            answer(**BEHIND, troubles=TIMEOUTS, manual_repair=True),
            answer(**COUNTING, manual_repair=True),
            CUT,
            "h1 is missing 2 splits because it cannot reach h2. Run `fab heal`, and then"
            " `fab read-repair`.",
        ),
        # Just after a heal, the drivers still report their last errors.
        (
            answer(**BEHIND, troubles=TIMEOUTS, manual_repair=True),
            answer(**COUNTING, manual_repair=True),
            {},
            "h1 is missing 2 splits. Automatic repair is off, so run `fab read-repair` to copy"
            " them.",
        ),
        (
            answer(**COUNTING, troubles=TIMEOUTS),
            SILENT,
            {},
            "h2 is unreachable: timed out. Run `fab status` for details.",
        ),
        (
            answer(**COUNTING, troubles=TIMEOUTS),
            replace(answer(**BEHIND), refuses="OOM"),
            {},
            "h2 rejects writes: OOM.",
        ),
    ],
)
def test_an_unfinished_job_has_one_main_cause(h1: Any, h2: Any, links: Any, cause: str) -> None:
    assert main_cause(job_state("books", {"h1": h1, "h2": h2}, links)) == cause


def test_an_unknown_job_has_no_state() -> None:
    assert job_state("books", {"h1": UNAWARE, "h2": SILENT}) is None
    assert job_state("other", {"h1": answer()}) is None


def test_a_problem_is_listed_once_even_if_several_hosts_report_it() -> None:
    troubles = {"replica h1": "OOM", "replica h2": "WRONGTYPE", "h1/worker-0": "1 of 2 replicas"}
    troubles["origin h3"] = troubles["replica h3"] = "away"
    counting = answer(published=False, ended=False, h1=origin(4, 3), troubles=troubles)
    found = job_state("books", {"h1": replace(counting, refuses="OOM"), "h2": counting})
    assert found is not None
    assert found.waits_for == (
        "1 split from h1 to be counted",
        "h1 to accept writes: OOM",
        "replica h2: WRONGTYPE",
        "h1/worker-0: 1 of 2 replicas",
        "origin h3: away (as seen from h1, h2)",
    )
    # Problems are not listed once the job has finished.
    ended = job_state("books", {"h1": replace(answer(), refuses="OOM"), "h2": answer()})
    assert ended is not None
    assert ended.waits_for == ()


def test_a_problem_is_attributed_to_its_observers_unless_the_affected_host_reports_it() -> None:
    """h3 is cut off and reports nothing, whereas h2 knows that its Redis is out of memory."""
    merged = merge_troubles(
        {
            "h1": {"replica h2": "OOM", "replica h3": "Timeout"},
            "h2": {"replica h2": "OOM!", "replica h3": "Timeout", "h2/worker-0": "1 of 3"},
            "h3": {},
        }
    )
    assert merged == {
        "replica h2": "OOM!",
        "replica h3": "Timeout (as seen from h1, h2)",
        "h2/worker-0": "1 of 3",
    }
