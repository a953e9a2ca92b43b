"""A job's outcome has the exact number of records without a value, or none at all."""

import json

import pytest

from wc.backends.redis.keys import JobKeys

pytestmark = pytest.mark.cluster

NOTES = {"records": 6, "missing": 3}


@pytest.fixture
def spec(stepped, tmp_path):
    for name in "abc":
        (tmp_path / f"{name}.jsonl").write_text('{"text": "tea"}\n{}\n')
    return stepped.submit("job", f"{tmp_path}/*.jsonl", by_field=True)


@pytest.mark.usefixtures("spec")
def test_the_records_of_a_split_that_is_committed_twice_are_counted_once(stepped):
    driver, *_ = stepped.drivers()
    slow, fast = stepped.worker("h1"), stepped.worker("h2")
    driver.turn()
    slow.count()
    stepped.clock.advance(stepped.options["lease_seconds"])
    fast.drain()
    slow.commit()

    outcomes = stepped.wait("job")
    assert outcomes[0].stats["duplicates"] == 1
    assert [outcome.notes for outcome in outcomes] == [NOTES] * 3


@pytest.mark.usefixtures("spec")
@pytest.mark.parametrize(("hosts", "notes"), [(["h1", "h2"], NOTES), (["h1", "h2", "h3"], None)])
def test_the_number_is_known_as_long_as_one_replica_has_each_split_s_notes(stepped, hosts, notes):
    driver, *_ = stepped.drivers()
    driver.turn()
    stepped.worker("h1").commit()
    for host in hosts:
        assert stepped.client(host).delete(JobKeys("job").notes)
    stepped.workers(1)
    assert [outcome.notes for outcome in stepped.wait("job")] == [notes] * 3


@pytest.mark.usefixtures("spec")
def test_notes_from_version_1_still_add_up(stepped):
    driver, *_ = stepped.drivers()
    driver.turn()
    stepped.worker("h1").commit()
    key = JobKeys("job").notes
    for client in map(stepped.client, ["h1", "h2", "h3"]):
        ((dot, notes),) = client.hgetall(key).items()
        client.hset(key, dot, json.dumps(json.loads(notes) | {"quotes": {"/a": [2, "none"]}}))
    stepped.workers(1)
    assert [outcome.notes for outcome in stepped.wait("job")] == [NOTES] * 3
