"""The operations of `chaos(setup=...)` are checked, but the setup is not a client."""

from dataclasses import replace

import pytest

from faultline.history.availability import judge_availability
from faultline.history.checker import judge
from faultline.history.circumstances import Circumstances
from faultline.history.operation import FAIL, OK, Operation
from tests.support.records import fault_record

KILL = fault_record(12.5, 12.5, "kill", text="killed")
CIRCUMSTANCES = Circumstances([KILL], ["h1"], patience=1)


def steps(process, start, *requests):
    return [
        Operation(process, kind, "x", start + second, start + second + 0.1, OK, value)
        for second, (kind, value) in enumerate(requests)
    ]


def run(setup, client, process="setup"):
    return steps(process, 0, *setup) + steps("h1", 10, *client)


def verdict_of(operations):
    return judge(operations, **vars(CIRCUMSTANCES))


@pytest.mark.parametrize("process", ["setup", "setup/Thread-1"])
@pytest.mark.parametrize(
    ("setup", "client"),
    [
        ([("write", 4), ("write", 5)], [("read", 5)] * 6),
        ([("write", 0), ("read", 0)], [("swap", [n, n + 1]) for n in range(6)]),
        ([("add", 1), ("add", 2), ("read_all", [1, 2])], [("read_all", [1, 2])] * 6),
        ([("increment", 5)], [("increment", 1)] * 5 + [("read_counter", 10)]),
    ],
    ids=["repeated writes", "a read", "a set", "a counter"],
)
def test_the_setup_need_not_be_repeated_or_make_a_final_read(setup, client, process):
    verdict = verdict_of(run(setup, client, process))
    assert verdict
    assert not any("setup" in finding.reason for finding in verdict.findings)


def test_losing_what_the_setup_wrote_is_a_violation():
    assert verdict_of(run([("write", 5)], [("read", None)] * 6)).verdict == "invalid"


def test_a_read_by_the_setup_is_not_a_final_read():
    registers = [replace(use, of="y") for use in run([("write", 5)], [("read", 5)] * 6)]
    verdict = verdict_of(registers + steps("setup", 2, ("add", 1), ("read_all", [1])))
    assert verdict.verdict == "unknown"


def test_a_success_of_the_setup_is_no_evidence_for_the_clients():
    refused = [replace(use, result=FAIL) for use in steps("h1", 10.5, *[("write", 6)] * 6)]
    verdict = verdict_of(run([("write", 5)], [("read", 5)] * 6) + refused)
    assert verdict.verdict == "unknown"
    assert "recover" not in verdict.reason


def test_the_setup_need_not_stay_available():
    operations = run([("write", 4), ("write", 5)], [("read", 5)] * 6)
    assert judge_availability(operations, CIRCUMSTANCES, within=2)
