"""How a server or a Sentinel chooses its configuration and role at startup."""

from __future__ import annotations

from pathlib import Path
from unittest import mock

import pytest
import redis
from msgspec.structs import replace

from wc.backends.sentinel import start
from wc.core.config import ReplicaAddress

SERVERS = tuple(ReplicaAddress(f"h{i}", f"10.0.0.{i}", 6379) for i in (1, 2, 3))
SENTINELS = tuple(ReplicaAddress(f"h{i}", f"10.0.0.{i}", 26379) for i in (1, 2, 3))
SETUP = start.Setup(
    service="lab",
    host="h1",
    etc=Path("etc"),
    work=Path("work"),
    data=Path("data"),
    secret=Path("secret"),
    quorum=2,
    servers=SERVERS,
    sentinels=SENTINELS,
)
PROVISIONED = "port 26379\nsentinel auth-user lab peer\n"


def test_a_new_sentinel_monitors_the_first_host() -> None:
    text = start.sentinel_text(PROVISIONED, "", "secret", SETUP)
    assert text.splitlines() == [
        "sentinel monitor lab 10.0.0.1 6379 2",
        "port 26379",
        "sentinel auth-user lab peer",
        "sentinel notification-script lab work/on-event",
        "sentinel auth-pass lab secret",
        "sentinel sentinel-pass secret",
        "sentinel known-replica lab 10.0.0.2 6379",
        "sentinel known-replica lab 10.0.0.3 6379",
    ]


def test_a_restarted_sentinel_keeps_only_its_failover_state() -> None:
    """The old file also has an outdated quorum, an obsolete option and a removed host."""
    learned = [
        "sentinel myid 0d14d64509fc38289cf0f93ade8ec7dc7ae439cf",
        "sentinel config-epoch lab 7",
        "sentinel leader-epoch lab 7",
        "sentinel current-epoch 7",
        "sentinel known-sentinel lab 10.0.0.2 26379 3edebbb5bd4bbc0e4c2f803ae45d8ecfffc2389c",
    ]
    before = "\n".join(
        [
            "sentinel monitor lab 10.0.0.3 6379 3",
            "sentinel down-after-milliseconds lab 99",
            *learned,
            "sentinel known-replica lab 10.0.0.4 6379",
            "sentinel known-sentinel lab 10.0.0.4 26379 5cc4f44a40d22a6185be6827176784f8981b0013",
        ]
    )
    text = start.sentinel_text(PROVISIONED, before, "secret", SETUP)
    assert text.splitlines() == [
        "sentinel monitor lab 10.0.0.3 6379 2",
        "port 26379",
        "sentinel auth-user lab peer",
        "sentinel notification-script lab work/on-event",
        "sentinel auth-pass lab secret",
        "sentinel sentinel-pass secret",
        "sentinel known-replica lab 10.0.0.1 6379",
        "sentinel known-replica lab 10.0.0.2 6379",
        *learned,
    ]
    assert start.sentinel_text(PROVISIONED, text, "secret", SETUP) == text


def test_only_a_replica_is_configured_with_replicaof() -> None:
    assert start.redis_text("port 1\n", "s", None) == "port 1\nmasterauth s\n"
    text = start.redis_text("port 1\n", "s", SERVERS[1])
    assert text == "port 1\nmasterauth s\nreplicaof 10.0.0.2 6379\n"


@pytest.mark.parametrize(
    ("has_data", "keys", "waited", "leads"),
    [
        # In a new cluster, the server waits until a majority of the servers are up and empty.
        (False, {}, 9, False),
        (False, {"h2": 0}, 0, True),
        # A wiped server must not become the primary, or its replicas would discard their data.
        (False, {"h2": 0, "h3": 5}, 9, False),
        # After a crash, the server waits in case the Sentinels promote one that has more data.
        (True, {"h2": 5}, 0.9, False),
        (True, {"h2": 5}, 1.1, True),
        # There is no need to wait if no other reachable server has data.
        (True, {}, 0, True),
        (True, {"h2": 0, "h3": 0}, 0, True),
    ],
)
def test_a_server_resumes_as_the_primary_only_when_that_is_safe(
    has_data: bool, keys: dict[str, int], waited: float, leads: bool
) -> None:
    assert start.may_lead(has_data, keys, 3, waited) is leads


@pytest.mark.parametrize(
    ("has_data", "started_before", "answers", "keys", "waited", "may"),
    [
        (True, True, False, {}, 0, True),
        (False, False, False, {}, 0, True),  # the cluster is new
        (False, False, False, {"h3": 0}, 0, True),
        (False, False, False, {"h3": 5}, 0, False),  # a new host in a cluster that has data
        (False, True, False, {}, 0, False),
        (False, True, True, {"h2": 5}, 0, True),
        (False, True, False, {"h3": 0}, 2.1, True),  # no reachable server has data
        (False, True, False, {"h3": 5}, 9, False),  # h3 has data, so wait for its promotion
    ],
)
def test_an_empty_replica_waits_for_a_primary_before_it_starts(
    has_data: bool, started_before: bool, answers: bool, keys: dict[str, int], waited: float,
    may: bool,
) -> None:  # fmt: skip
    assert start.may_follow(has_data, started_before, answers, keys, waited) is may


@pytest.mark.parametrize("primary", [None, SERVERS[1]], ids=["primary", "replica"])
def test_a_server_keeps_its_previous_role_if_no_sentinel_responds(tmp_path, primary):
    (tmp_path / "redis.conf").write_text(start.redis_text("port 1", "secret", primary))
    (tmp_path / "appendonlydir").mkdir()
    (tmp_path / "appendonlydir/data").write_bytes(bytes(start.EMPTY_BYTES + 1))
    login = mock.MagicMock()
    client = login.client.return_value.__enter__.return_value
    client.info.side_effect = client.sentinel_masters.side_effect = redis.ConnectionError
    assert start.choose_primary(replace(SETUP, work=tmp_path, data=tmp_path), login) == primary
