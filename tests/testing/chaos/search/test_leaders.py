"""Working out who the leader is from the hosts' answers."""

import json

import pytest

from faultline import Error
from faultline.testing.chaos.roles import resolved
from faultline.testing.chaos.scenario import Step
from faultline.testing.chaos.search.leaders import Leaders, host_named

ADDRESSES = {"h1": "198.18.0.1", "h10": "198.18.0.10"}


@pytest.fixture
def say(tmp_path):
    """A function that records some hosts' answers, and returns the `Leaders` that reads them."""
    with (file := tmp_path / "answers").open("w+") as answers:
        leaders = Leaders(["h1", "h2", "h3"], answers, lambda: None)

        def say(error="", **beliefs):
            with file.open("a") as out:
                out.writelines(f"{json.dumps([0, *one, error])}\n" for one in beliefs.items())
            return leaders

        yield say


def test_a_new_leader_is_recognized_while_the_deposed_one_still_claims_to_lead(say):
    say(h1="h2", h2="h2", h3="h2").await_first(0)
    assert not say(h1=None, h3=None).await_election(1, 0)
    leaders = say(h3="h3")
    assert leaders.await_election(1, 0)
    assert not leaders.await_agreement(0)
    step = Step(0, "partition --groups '{leader},{follower1}|{follower2}'")
    assert resolved(step, leaders.hosts).run == "partition --groups 'h3,h1|h2'"


def test_one_host_with_an_outdated_answer_does_not_change_the_leader(say):
    assert say(h1="h3", h3="h3", h2="h2").update()[0] == "h3"
    assert say("TimeoutError", h1=None, h3=None).update()[0] == "h3"


def test_a_paused_leader_does_not_become_the_leader_again_when_it_resumes(say):
    say(h1="h1", h2=None, h3=None).await_first(0)
    say("TimeoutError", h1=None)
    say(h2="h2")
    say(h1="h1")
    leaders = say(h1=None)
    assert leaders.await_agreement(0)
    assert [leader for _, leader in leaders.elections] == ["h1", "h2"]


def test_a_run_does_not_start_without_a_leader(say):
    with pytest.raises(Error, match=r"h1: ConnectionRefusedError\n  h2: no leader"):
        say("ConnectionRefusedError", h1=None).await_first(0)


@pytest.mark.parametrize(
    ("answer", "host"),
    [
        *((answer, "h10") for answer in ("h10", b"h10", "http://198.18.0.10:2379")),
        (("198.18.0.10", 6379), "h10"),
        (True, "h1"),
        *((answer, None) for answer in (None, False, "")),
    ],
)
def test_the_leader_function_can_return_a_name_an_address_or_a_boolean(answer, host):
    assert host_named(answer, "h1", ADDRESSES) == host


@pytest.mark.parametrize("answer", [8211, "h2", ["h1", "h10"]])
def test_an_answer_that_does_not_identify_one_host_is_an_error(answer):
    with pytest.raises(ValueError, match="does not identify one host"):
        host_named(answer, "h1", ADDRESSES)
