"""The result of every command that a test runs is checked against its declared type."""

import msgspec
import pytest

import faultline
from faultline.all_commands import COMMANDS
from faultline.cluster.commands import result_copies
from faultline_common.reporting.result import Result
from tests.runner import result_checks

HIT = {"host": "h1", "target": "redis", "pid": 7}


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        ({"wiped": [HIT]}, "dry_run"),
        ({"wiped": [HIT | {"pid": "7"}], "dry_run": False}, "$.wiped[0].pid"),
        ({"wiped": [HIT | {"signal": 9}], "dry_run": False}, "$.wiped[].signal"),
    ],
)
def test_a_missing_mistyped_or_undeclared_key_is_a_mismatch(answer, reason):
    assert reason in result_checks.mismatch("wipe-redis", answer)


def test_a_result_may_match_any_type_of_a_union():
    assert not result_checks.mismatch("kill-redis", {"killed": [HIT], "dry_run": False})
    assert not result_checks.mismatch("kill-redis", {"healed": []})
    assert result_checks.mismatch("kill-redis", {"killed": [HIT], "healed": []})


def test_every_command_declares_types_that_can_be_checked():
    for command in COMMANDS:
        for result_type in result_checks.declared_types(command):
            msgspec.json.Decoder(result_type)


def test_a_mismatch_fails_the_test_but_not_the_command(request, monkeypatch):
    monkeypatch.setattr(
        "faultline.course.experiments.run_and_report.experiments", lambda: Result({})
    )
    # Without root, `Cluster` would run the command in another process, which lacks the patch.
    reply = COMMANDS["experiments"].reply(None, {})
    assert (reply.code, reply.answer) == (0, {})

    teardown = result_checks.pytest_runtest_teardown(request.node)
    with pytest.raises(pytest.fail.Exception, match=r"`fab experiments`.*ExperimentList"):
        list(teardown)


def test_a_command_succeeds_even_if_its_result_cannot_be_saved(tmp_path, monkeypatch):
    monkeypatch.setenv(result_copies.VARIABLE, str(tmp_path / "missing"))
    assert faultline.Cluster().experiments()["experiments"]
