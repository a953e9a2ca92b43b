"""The checker for sets reports every violation, starting with lost elements."""

from __future__ import annotations

import pytest

from faultline.history.checker import judge
from faultline.history.operation import UNKNOWN, Operation
from tests.history.test_evidence import done, pairs

ALL = list(range(12))
ADDS = [done(n, "add", n) for n in ALL]


def test_all_violations_are_reported_together() -> None:
    verdict = judge([*ADDS, done(20, "read_all", [99, 0, 0, 0, 1, 1])])
    assert verdict.reason.split("; ") == [
        "'x' lost 10 of 12 acknowledged elements, including 2",
        "'x' contains 2 duplicated elements (3 copies of 0, more than were added)",
        "'x' contains 1 unexpected element (99 had not been added)",
    ]
    assert [one.kind for one in verdict.witness] == ["add", "add", "read_all"]


def test_an_element_is_reported_as_lost_if_it_is_missing_from_any_final_read() -> None:
    values = {"a": 5, "b": [*ALL, 3, 99], "c": ALL[:-1], "d": ALL[1:]}
    reads = [done(at, "read_all", values[c], client=c) for at, c in enumerate(values, 20)]
    verdict = judge(ADDS + reads)
    assert verdict.reason.startswith("'x' lost 2 of 12 acknowledged elements, including 0 ")
    assert [add.value for add in verdict.lost] == [0, 11]


def test_losses_are_reported_before_violations_on_other_keys() -> None:
    def duplicates(keys: str) -> list[Operation]:
        adds = [done(0, "add", 1, key=key) for key in keys]
        return adds + [done(1, "read_all", [1, 1], key=key) for key in keys]

    register = [*pairs(range(2), key="r"), done(3, "read", 0, key="r")]
    verdict = judge([*duplicates("abcdefg"), *register, *ADDS, done(20, "read_all", [])])
    assert verdict.reason.startswith("'x' lost 12 of 12")
    assert "on 'r' are not linearizable" in judge(duplicates("a") + register).reason


@pytest.mark.parametrize(
    ("a", "b", "anomaly", "where"),
    [
        (ALL[1:], ALL[1:], "lost", "(missing from every final read: a and b)"),
        (ALL, ALL[1:], "diverged", "(missing on b, but present on a)"),
        (ALL[1:], ALL[:-1], "diverged", "(each missing on some replicas, but not on all)"),
        (ALL[1:], ALL[3:], "diverged", "(1 missing from every final read, and 2 missing on b,"),
    ],
)
def test_a_loss_says_which_replicas_are_missing_the_elements(a, b, anomaly, where):
    verdict = judge([*ADDS, done(20, "read_all", a), done(20, "read_all", b, client="b")])
    assert where in verdict.reason
    assert verdict.anomalies[0] == anomaly


def test_final_reads_that_each_have_their_own_unanswered_element_have_diverged():
    unanswered = [done(0, "add", "only-a", UNKNOWN), done(0, "add", "only-b", UNKNOWN, "b")]
    finals = [done(20, "read_all", [*ALL, f"only-{name}"], client=name) for name in "ab"]
    verdict = judge(unanswered + ADDS + finals)
    assert (verdict.verdict, verdict.anomalies) == ("invalid", ("diverged",))
    assert list(verdict.witness) == finals


@pytest.mark.parametrize(
    ("read_at", "verdict"), [(19, "invalid"), (20, "unknown"), (21, "unknown")]
)
def test_an_unanswered_element_may_arrive_after_a_final_read_but_not_disappear(read_at, verdict):
    history = [done(0, "add", "late", UNKNOWN), *ADDS, done(20, "read_all", ALL)]
    history.append(done(read_at, "read_all", [*ALL, "late"], client="b"))
    assert judge(history).verdict == verdict


@pytest.mark.parametrize("elements", [[], ALL[:-1]])
def test_a_client_whose_last_read_came_too_early_needs_a_final_read(elements):
    history = [*ADDS, done(10.5, "read_all", elements, client="b"), done(20, "read_all", ALL)]
    assert repr(judge(history)).startswith("unknown: b did not read 'x' after the last element")
    assert judge(history, allow=["stopped-clients"])


def test_a_timeout_excuses_a_final_read_only_if_a_new_client_takes_over():
    history = [*ADDS, done(1, "read_all", [], client="b"), done(2, "add", 99, UNKNOWN, "b")]
    history.append(done(20, "read_all", ALL))
    assert judge(history).verdict == "unknown"
    assert judge([*history, done(20, "read_all", ALL, client="b, renamed")])


def test_a_clients_main_thread_can_make_the_final_read_for_its_other_threads():
    history = [*ADDS, done(1, "read_all", [], client="a/Thread-1"), done(20, "read_all", ALL)]
    assert judge(history, clients=["a"])


@pytest.mark.parametrize(
    ("elements", "remark"),
    [
        ([], ", and a read by b was missing 6 of 6 acknowledged elements"),
        ([0, 1, 2, 3, 4], ", and a read by b was missing 1 of 6 acknowledged elements"),
        ([0, 1, 2, 3, 4, 6], ", and a read by b was missing 1 of 6 acknowledged elements"),
        ([0, 1, 2, 3, 4, 5], ""),
    ],
)
def test_reads_before_the_final_ones_get_a_note_that_points_to_models(elements, remark):
    early = done(6, "read_all", elements, client="b")  # while 6 is being added
    verdict = judge([*ADDS, early, done(20, "read_all", ALL, client="b")])
    assert verdict
    assert verdict.evidence.notes == [
        f"only the final reads of 'x' had to be up to date, not 1 earlier read{remark}"
        " (to require fresh reads, use `history.call` and `judge(model=...)`)"
    ]


def test_a_set_with_only_final_reads_gets_no_note():
    finals = [done(20, "read_all", ALL, client=name) for name in "ab"]
    assert not judge(ADDS + finals).evidence.notes


def test_the_note_names_a_set_that_was_stale_rather_than_one_that_was_read_more_often():
    stale = [*ADDS, done(0.5, "read_all", []), done(20, "read_all", ALL)]
    fresh = [
        done(0, "add", 1, key="y"),
        *(done(at, "read_all", [1], key="y") for at in range(1, 9)),
    ]
    (note,) = judge(stale + fresh).evidence.notes
    assert "missing 1 of 1 acknowledged element " in note
