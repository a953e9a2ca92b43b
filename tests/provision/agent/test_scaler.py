"""How the scaler starts and stops workers to reach the count that the driver requests."""

from __future__ import annotations

import pytest

from provision.agent.programs.scaler import changes, parse_request

PROCESSES = [
    {"group": group, "name": name, "statename": state}
    for group, name, state in (
        ("driver", "driver", "RUNNING"),
        ("extra-workers", "worker-10", "STOPPED"),
        ("extra-workers", "worker-2", "RUNNING"),
        ("extra-workers", "worker-3", "STOPPING"),
        ("extra-workers", "worker-4", "BACKOFF"),
        ("extra-workers", "worker-5", "FATAL"),
        ("workers", "worker-0", "RUNNING"),
        ("workers", "worker-1", "STOPPED"),
    )
]


@pytest.mark.parametrize(
    ("count", "start", "stop"),
    [
        (0, [], ["worker-2", "worker-4"]),
        (2, [], ["worker-2", "worker-4"]),
        (4, [], ["worker-4"]),
        (5, [], []),
        (6, ["worker-5"], []),
        (999, ["worker-10", "worker-5"], []),
    ],
)
def test_only_extra_workers_are_started_and_stopped(
    count: int, start: list[str], stop: list[str]
) -> None:
    """The scaler ignores the two permanent workers, and also worker-3, which is stopping."""
    assert changes(PROCESSES, count) == (start, stop)


@pytest.mark.parametrize(
    ("sender", "text", "expected"),
    [
        ("processname:driver groupname:driver", "workers 3", 3),
        ("processname:driver groupname:other", "workers 3", None),
        ("processname:worker-0 groupname:workers", "workers 3", None),
        ("processname:driver groupname:driver", "workers -3", None),
        ("processname:driver groupname:driver", "workers 1000", None),
        ("processname:driver groupname:driver", "workers 3\n", None),
        ("processname:driver groupname:driver", "workers 3\nprocessname:driver", None),
        ("processname:driver groupname:driver", "", None),
    ],
)
def test_only_a_well_formed_request_from_the_driver_is_accepted(
    sender: str, text: str, expected: int | None, caplog: pytest.LogCaptureFixture
) -> None:
    assert parse_request(f"{sender} pid:7\n{text}") == expected
    assert ("ignored" in caplog.text) == (expected is None)
