"""A valid run needs faults with an effect, clients that keep working, and a full recovery."""

from dataclasses import replace

import pytest

from faultline.history.checker import judge
from faultline.history.circumstances import Circumstances
from faultline.history.operation import FAIL, OK, UNKNOWN
from faultline.history.recorded_run import RecordedRun
from faultline.history.recovery import Recovery
from tests.history.test_evidence import done, fault
from tests.support.records import fault_record

CLIENTS = ["h1", "h2", "h3"]
PAUSE = fault_record(10, 12)
GIVEN = {"faults": [PAUSE], "clients": CLIENTS}


def run(result=OK, when=range(10, 30), clients=CLIENTS, kinds=("write", "read"), keys="xy"):
    """Return 30 s of linearizable operations. The chosen ones get ``result``, or are left out."""
    history, values = [], {}
    for second in range(30):
        steps = ((c, key, kind) for c in CLIENTS for key in "xy" for kind in ("write", "read"))
        for place, (client, key, kind) in enumerate(steps):
            is_chosen = second in when and client in clients and kind in kinds and key in keys
            at, outcome = second + place / 20, result if is_chosen else OK
            if (kind, outcome) == ("write", OK):
                values[key] = at
            if outcome:
                value = at if kind == "write" else values.get(key)
                history.append(done(at, kind, value, outcome, client, key))
    return history


def swaps(result, since):
    return [
        done(n, "swap", [n or None, n + 1], OK if n < since else result, "h1", "lock")
        for n in range(30)
    ]


def with_set(*reads):
    adds = [done(n + 0.9, "add", n, OK, CLIENTS[n % 3], "s") for n in range(30)]
    return [*run(), *adds, done(31, "read_all", [*range(30)], OK, "h1", "s"), *reads]


HANGING = replace(done(10, "write", "late", UNKNOWN, "h3"), ended=30)
BROKEN = {
    "a store becomes read-only": (
        run(UNKNOWN, kinds=["write"]), "`write` did not recover", "no-recovery"),
    "one replica becomes read-only": (
        run(UNKNOWN, clients=["h2"], kinds=["write"]), "`write` by h2 did not", "no-recovery"),
    "one replica refuses writes": (
        run(FAIL, clients=["h2"], kinds=["write"]), "`write` by h2 did not", "no-recovery"),
    "one client never reconnects": (
        run(UNKNOWN, clients=["h3"]), "`read` by h3 did not", "no-recovery"),
    "one shard stays down": (
        run(UNKNOWN, keys="y"), "`read` of 'y' did not", "no-recovery"),
    "writes recover only briefly": (
        run(UNKNOWN, range(20, 30), kinds=["write"]), "last 60 attempts", "no-recovery"),
    "the clients give up writing": (
        run(None, kinds=["write"]), "no `write` was attempted after", "no-recovery"),
    "a lock is never released": (
        run() + swaps(FAIL, 10), "`swap` did not recover", "no-recovery"),
    "a request hangs for ever": (
        [*run(None, clients=["h3"]), HANGING], "`write` by h3 did not", "no-recovery"),
    "a register's final read fails": (
        [*run(), done(31, "read", None, FAIL, "h2")], "final read of 'x' by h2", "no-recovery"),
    "a set's final read fails": (
        with_set(done(31, "read_all", None, FAIL, "h2", "s")), "of 's' by h2", "no-recovery"),
    "a replica that took writes refuses its final read": (
        with_set(replace(done(31, "read_all", None, FAIL, "h2", "s"), refused=True)),
        "of 's' by h2", "no-recovery"),
    "an empty replica makes no final read": (
        with_set(done(25, "read_all", [], OK, "h2", "s")), "h2 did not read 's'",
        "stopped-clients"),
    "a client stops during the fault": (
        run(None, range(11, 30), ["h2"]), "h2 did not keep working", "stopped-clients"),
    "the clients sleep through the fault": (
        run(None, range(9, 13)), "no operation ran during", "idle-faults"),
}  # fmt: skip


@pytest.mark.parametrize(("history", "reason", "allowance"), BROKEN.values(), ids=BROKEN)
def test_a_run_without_evidence_is_unknown_unless_the_test_allows_it(history, reason, allowance):
    verdict = judge(history, **GIVEN)
    assert verdict.verdict == "unknown"
    assert reason in verdict.reason
    assert judge(history, allow=[allowance], **GIVEN)


def test_a_kind_of_operation_that_never_worked_was_not_tested():
    history = run() + [replace(one, of="x") for one in swaps(UNKNOWN, 0)]
    assert repr(judge(history, **GIVEN)) == "unknown: no `swap` succeeded (30 attempted): down"


@pytest.mark.parametrize(("packets", "verdict"), [((0, 0), "unknown"), ((0, 3), "valid")])
def test_a_partition_must_affect_a_packet_on_some_host(packets, verdict):
    cut = fault_record(14, 15, "partition")
    assert judge(run(), faults=[PAUSE, *(cut | {"packets": n} for n in packets)]).verdict == verdict


def test_not_recovering_is_a_violation_once_the_run_has_waited_long_enough():
    history = run(UNKNOWN, kinds=["write"])
    verdict = judge(history, patience=10, **GIVEN)
    assert (verdict.verdict, verdict.anomalies) == ("invalid", ("no-recovery",))
    assert [int(one.began) for one in verdict.witness] == [9, 10, 29]
    assert judge(history, patience=60, **GIVEN).verdict == "unknown"


SKEWS = {
    "a wait may last for the whole step": (10, 12, 3600, "unknown"),
    "a stuck thread may be missed later": (2, 4, 3600, "unknown"),
    "the system had too little time before the skew": (15, 17, 3600, "unknown"),
    "a short step is soon over": (10, 12, 2, "invalid"),
    "a step back ends with the fault": (10, 12, -3600, "invalid"),
    "the system had hung long before": (25, 27, 3600, "invalid"),
}


@pytest.mark.parametrize(("began", "ended", "step", "expected"), SKEWS.values(), ids=SKEWS)
def test_a_hang_that_a_skewed_clock_may_have_caused_is_unknown(began, ended, step, expected):
    skew = fault_record(began, ended, "skew-clock", clock_step=step)
    verdict = judge(run(UNKNOWN), faults=[PAUSE, skew], clients=CLIENTS, patience=10)
    assert verdict.verdict == expected
    assert ("may have made a program hang" in verdict.reason) == (expected == "unknown")


def test_a_short_history_may_end_while_a_replica_restarts_but_not_while_it_is_read_only():
    def check(**chosen):
        history = [one for one in run(UNKNOWN, clients=["h2"], **chosen) if one.began < 15]
        return judge(history, faults=[PAUSE])

    assert check()
    assert "but `write` by h2 did not recover" in check().reason
    assert check(kinds=["write"]).verdict == "unknown"


def test_the_leader_may_change_if_followers_refuse_their_clients():
    history = [
        done(n + 0.1 * place, "add", n, OK if place == (n > 10) else FAIL, client)
        for n in range(30)
        for place, client in enumerate(CLIENTS)
    ]
    history.append(replace(done(31, "read_all", None, FAIL, "h1"), refused=True))
    assert judge([*history, done(31, "read_all", [*range(30)], OK, "h2")], **GIVEN)


def test_an_initial_write_does_not_have_to_be_repeated():
    history = [done(-1, "write", None, OK, "h1", "lock"), *swaps(OK, 30)]
    assert judge(history, faults=[PAUSE], clients=["h1"])


def test_clients_may_stay_cut_off_by_a_fault_that_outlasts_them():
    assert judge(run(UNKNOWN, clients=["h3"]), faults=[fault(10, 40)], clients=CLIENTS, stopped=30)


def test_the_threads_of_a_client_count_as_that_client():
    assert judge([replace(one, process=f"{one.process}/Thread-1") for one in run()], **GIVEN)


def test_not_recovering_is_no_violation_while_a_fault_is_still_active():
    history = run(UNKNOWN, kinds=["write"])
    assert judge(history, faults=[fault(10, 100)], patience=10).verdict == "unknown"


def test_a_thread_may_be_listed_as_a_client():
    history = [done(0, "write", 1, client="h1.2/Thread-1"), done(1, "read", 1, client="h1.2")]
    assert judge(history, clients=["h1.2", "h1.2/Thread-1"])


@pytest.mark.parametrize(
    ("opened", "is_setup"),
    [
        ({0: "a", 1: "b"}, True),
        ({0: "a", 1: "a"}, False),
        ({0: "a", 5: "b"}, False),
    ],
    ids=["two accounts", "the same call twice", "as part of the work"],
)
def test_calls_that_set_up_a_key_do_not_have_to_be_repeated(opened, is_setup):
    def call(at, method, *arguments):
        return replace(done(at, "call", None, OK, "h1"), method=method, arguments=arguments)

    history = [call(at, "open", account) for at, account in opened.items()]
    history += [call(at + 0.5, "deposit", "a", 1) for at in range(2, 30)]
    recovery = Recovery(RecordedRun(history, Circumstances([PAUSE], ["h1"])))
    reasons = [shortfall.finding.reason for shortfall in recovery.shortfalls()]
    assert reasons == ([] if is_setup else ["no `open()` was attempted after the faults"])
