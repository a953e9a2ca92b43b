"""A program may refuse to start with a damaged file, but that excuses nothing else."""

from dataclasses import replace

import pytest

from faultline.history.availability import judge_availability
from faultline.history.checker import judge
from faultline.history.circumstances import Circumstances
from faultline.history.operation import FAIL, OK
from tests.history.test_evidence import done, outage, pairs
from tests.support.records import fault_record

DAMAGED = 10
REFUSING = Circumstances(
    [fault_record(DAMAGED, DAMAGED, "corrupt", host="h2")],
    clients=["h1", "h2"],
    hosts=["h1", "h2"],
    refusing_hosts=["h2"],
)


def client(name, down_since=30):
    names = {"client": name, "key": name}
    return pairs(range(down_since), **names) + outage(range(down_since, 30), **names)


def verdict_of(history, **changes):
    return judge(history, **vars(replace(REFUSING, **changes)))


def test_the_clients_of_a_refusing_program_need_not_recover():
    history = client("h1") + client("h2", DAMAGED)
    assert verdict_of(history, refusing_hosts=[]).verdict == "unknown"

    verdict = verdict_of(history)
    assert verdict
    assert "but 'h2' could not be read back after the damage" in verdict.reason
    assert judge_availability(history, REFUSING, within=5)


def test_the_only_server_may_refuse_to_start():
    assert verdict_of(client("h1", DAMAGED), clients=["h1"], hosts=["h2"])


def test_old_keys_must_be_read_back_unless_every_server_refuses():
    old = [replace(use, retired_key="old") for use in pairs([0], client="h1", key="old")]
    history = old + client("h1") + client("h2", DAMAGED)
    assert "did not read back 1 old key" in verdict_of(history).reason

    verdict = verdict_of(old + client("h1", DAMAGED), clients=["h1"], hosts=["h2"])
    assert verdict
    assert "'h1' and 1 other key could not be read back after the damage" in verdict.reason


def test_the_other_hosts_must_keep_working():
    history = client("h1", DAMAGED) + client("h2", DAMAGED)
    assert verdict_of(history).verdict == "unknown"

    availability = judge_availability(history, REFUSING, within=5)
    assert availability.verdict == "unknown"
    assert "a program on h2 refuses to start" in availability.reason


def test_what_went_wrong_before_the_damage_still_counts():
    stale_read = done(5.7, "read", 2, client="h2", key="h2")
    assert verdict_of([*client("h1"), *client("h2", DAMAGED), stale_read]).verdict == "invalid"

    circumstances = replace(REFUSING, faults=[fault_record(2, 3), *REFUSING.faults])
    history = client("h1") + client("h2", 2)
    assert judge_availability(history, circumstances, within=5).verdict == "invalid"


@pytest.mark.parametrize(
    ("result", "elements", "verdict"),
    [(OK, [1], "valid"), (OK, [], "invalid"), (FAIL, None, "unknown")],
)
def test_a_set_must_be_read_back_by_someone(result, elements, verdict):
    history = client("h1") + client("h2", DAMAGED)
    history.append(done(1.2, "add", 1, OK, "h2", "s"))
    history.append(done(31, "read_all", elements, result, "h1", "s"))
    history.append(done(31, "read_all", None, FAIL, "h2", "s"))
    assert verdict_of(history).verdict == verdict


def test_the_damage_may_come_before_a_clients_first_request():
    faults = [fault_record(0, 0, "corrupt", host="h2")]
    assert verdict_of(client("h1") + client("h2", 0), faults=faults)
