"""Parsing supervisord's process list and log."""

from __future__ import annotations

from typing import Any

from provision.agent.snapshot import list_processes


def process_infos(*rows: tuple[str, str, int, str], group: str = "workers") -> list[dict[str, Any]]:
    """Build supervisord's process list from (name, state, PID, description) tuples."""
    keys = ("name", "statename", "pid", "description")
    return [dict(zip(keys, row, strict=True), group=group) for row in rows]


STATUS = process_infos(
    ("driver", "RUNNING", 7007, "pid 7007, uptime 0:00:12"),
    ("redis", "RUNNING", 7006, "pid 7006, uptime 1 day, 2:03:04"),
    ("worker-0", "STARTING", 7008, ""),
    ("worker-1", "BACKOFF", 0, "Exited too quickly (process log may have details)"),
    ("worker-2", "FATAL", 0, "can't find command '/nowhere/python'"),
    ("worker-3", "STOPPED", 0, "Nov 21 02:10 AM"),
    ("worker-4", "EXITED", 0, "Nov 21 02:11 AM"),
)


def test_every_process_state_is_parsed() -> None:
    keys = ("name", "state", "pid", "uptime", "restarts", "detail")
    assert [tuple(process[key] for key in keys) for process in list_processes(STATUS, "")] == [
        ("driver", "RUNNING", 7007, "0:00:12", 0, ""),
        ("redis", "RUNNING", 7006, "1 day, 2:03:04", 0, ""),
        ("worker-0", "STARTING", 7008, "", 0, ""),
        ("worker-1", "BACKOFF", None, "", 0, "Exited too quickly (process log may have details)"),
        ("worker-2", "FATAL", None, "", 0, "can't find command '/nowhere/python'"),
        ("worker-3", "STOPPED", None, "", 0, "Nov 21 02:10 AM"),
        ("worker-4", "EXITED", None, "", 0, "Nov 21 02:11 AM"),
    ]


FIRST_LOG = """\
2026-11-21 02:00:00,001 INFO supervisord started with pid 10
2026-11-21 02:00:01,002 INFO spawned: 'redis' with pid 11
2026-11-21 02:00:05,003 INFO spawned: 'redis' with pid 12
2026-11-21 02:00:09,004 INFO spawned: 'redis' with pid 13
"""
SECOND_LOG = """\
2026-11-21 03:00:00,001 INFO supervisord started with pid 20
2026-11-21 03:00:01,002 INFO spawned: 'redis' with pid 21
2026-11-21 03:00:01,003 INFO spawned: 'worker-0' with pid 22
2026-11-21 03:00:09,004 INFO spawned: 'worker-0' with pid 23
2026-11-21 03:00:12,005 INFO spawned: 'worker-0' with pid 24
"""
TWO = process_infos(
    ("redis", "RUNNING", 21, "pid 21, uptime 0:00:12"),
    ("worker-0", "RUNNING", 24, "pid 24, uptime 0:00:01"),
)


def restarts(infos: list[dict[str, Any]], log: str) -> dict[str, int]:
    processes = list_processes(infos, log)
    return {process["name"]: process["restarts"] for process in processes}


def test_every_start_except_the_first_is_counted_as_a_restart() -> None:
    assert restarts(TWO, FIRST_LOG) == {"redis": 2, "worker-0": 0}


def test_restart_counts_are_reset_when_supervisord_restarts() -> None:
    assert restarts(TWO, FIRST_LOG + SECOND_LOG) == {"redis": 0, "worker-0": 2}


def test_scaling_up_does_not_count_as_a_restart() -> None:
    """The scaler stopped and started worker-2 and worker-3. Then worker-3 died and was restarted.

    worker-4 has never run, so it is not listed.
    """
    rows = (
        ("worker-2", "RUNNING", 34, "pid 34, uptime 0:00:12"),
        ("worker-3", "RUNNING", 35, "pid 35, uptime 0:00:09"),
        ("worker-4", "STOPPED", 0, "Not started"),
    )
    log = """\
2026-11-21 03:00:00,001 INFO supervisord started with pid 20
2026-11-21 03:01:01,002 INFO spawned: 'worker-2' with pid 31
2026-11-21 03:01:01,003 INFO spawned: 'worker-3' with pid 32
2026-11-21 03:01:31,002 INFO stopped: worker-2 (exit status 0)
2026-11-21 03:01:31,003 INFO stopped: worker-3 (terminated by SIGTERM)
2026-11-21 03:02:01,002 INFO spawned: 'worker-3' with pid 33
2026-11-21 03:02:01,003 INFO spawned: 'worker-2' with pid 34
2026-11-21 03:02:05,003 INFO spawned: 'worker-3' with pid 35
"""
    assert restarts(process_infos(*rows, group="extra-workers"), log) == {
        "worker-2": 0,
        "worker-3": 1,
    }
