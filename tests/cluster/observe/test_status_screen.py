"""The default output of `fab status` for a cluster with many problems."""

from __future__ import annotations

from typing import Any

from faultline.cluster.observe.status_details import error_lines
from faultline.cluster.observe.status_screen import one_screen
from tests.cluster.observe.states import HOSTS, process


def fault(host: str, target: str, text: str) -> dict[str, Any]:
    described = {"id": f"{host}-{target}", "host": host, "target": target, "text": text}
    return described | {"seconds_left": 51.0, "stale": False, "has_fired": False}


def host_status(address: str, processes: list[dict[str, Any]], error: str = "") -> dict[str, Any]:
    return {
        "address": address,
        "processes": processes,
        "not_ready": {},
        "idle": False,
        "error": error,
    }


PROGRAMS = [process(p) for p in ("redis", "driver", "commands", "repair", "worker-0", "worker-1")]
ROW = {host: [{"held": 100}] * 4 + [{}] * 6 for host in HOSTS}
STATUS: dict[str, Any] = {
    "cluster": "lab",
    "solution": None,
    "unit": "split",
    "problems": [],
    "hosts": {
        "h1": host_status("198.18.0.1", PROGRAMS),
        "h2": host_status(
            "198.18.0.2", [*PROGRAMS[:5], process("worker-1", "BACKOFF", restarts=2)]
        ),
        "h3": host_status("198.18.0.3", [], "no route to host"),
    },
    "job": {
        "name": "books",
        "state": "counting",
        "headline": "counting",
        "total": 3000,
        "applied": 1234,
        "origins": {host: {"total": 1000, "applied": 411, "dead": 0} for host in HOSTS},
        "dead": {},
        "stream": None,
        "unreachable": {"h3": "timed out after 2 s"},
        "needs_repair": False,
        "ended": False,
        "missing": {"h1": 0, "h2": 0},
        "repair": "auto",
        "repairs": [],
        "missing_figures": ["h3"],
        "copies": [],
        "disputed": False,
        "lost": 0,
        "miscounted": [],
        "rows": {"per_box": 100, "replicas": {"h1": ROW, "h2": ROW}, "union": ROW},
        "waits_for": [f"{n} splits of h{n} to be counted" for n in range(1, 6)],
        "stats": {"takeovers": 3, "duplicates": 7, "failures": 2, "wasted_ms": 3210},
        "losses": {"recounted": 0, "copied": 0},
    },
    "converged": False,
    "other_differing_jobs": [],
    "explanation": "h1 and h2 hold the same 1,200 splits. h3 could not be read.",
    "latest_repair": "",
    "stragglers": [],
    "in_step": False,
    "planning": None,
    "vanished": [],
    "damage": [],
    "errors": {"h3": {"OOM": {"count": 2, "text": "OOM no memory", "seconds_ago": 4.0}}},
    "replicas": {
        host: {
            "reachable": host != "h3",
            "error": "" if host != "h3" else "timed out after 2 s",
            "refuses": "",
            "applied": 1200,
            "splits": 1200,
            "missing": None if host == "h3" else 0,
            "twice": 0,
            "digest": host,
            "short_digest": host * 4,
            "published": False,
            "extent": None,
            "redis": {"memory": 12_300_000, "raft": None},
        }
        for host in HOSTS
    },
    "workers": [
        {"host": host, "name": f"worker-{n}", "splits": 40, "speed": 5e7, "cpu": 50, "memory": 38e6}
        | {"faults": ["slowed"] * ((host, n) == ("h3", 1))}
        for host in HOSTS
        for n in range(2)
    ],
    "servers": [],
    "repair": {},
    "checkpoints": {
        "h1": [{"seconds_ago": 3.1, "error": ""}],
        "h2": [{"seconds_ago": 4.1, "error": "Write error saving DB on disk: No space left " * 2}],
    },
    "unreadable": {},
    "faults": [fault("h1", f"worker-{n}", "limited to 20% of one core") for n in range(9)],
    "reachability": {"h1": {"h1": True, "h2": True, "h3": False}, "h2": {"h3": False}},
}


def test_a_replica_is_only_shown_as_recovered_once_every_host_can_reach_it() -> None:
    (line,) = error_lines(STATUS)
    assert line.startswith("replica h3: 2 calls failed with OOM")
    healthy = {**STATUS["replicas"], "h3": STATUS["replicas"]["h1"]}
    assert error_lines({**STATUS, "replicas": healthy}) == [line]
    (line,) = error_lines({**STATUS, "replicas": healthy, "reachability": {}})
    assert line.startswith("replica h3 (recovered): 2 calls failed with OOM")


def test_the_status_fits_an_80_by_24_terminal() -> None:
    lines = [line.text[:80] for line in one_screen(STATUS, height=24)]
    assert len(lines) <= 22  # leaves room for the command and the next prompt
    # The job comes first, and none of the problems is left out.
    assert lines[0].startswith("books: counting, 1,234 of 3,000 splits applied")
    text = " ".join(" ".join(lines).split())
    for part in (
        "1 splits of h1 to be counted",
        "limited to 20% of one core",
        "more (see `fab status --all`)",
        "h3 worker-1 40 50.0 MB/s 50% 38 MB slowed",
        "h1 to h3, h2 to h3",
        "checkpoint failed on h2: Write error saving DB on disk: No space left",
        "5 running, worker-1 BACKOFF, worker-1 restarted twice",
        "no route to host",
        "timed out after 2 s",
        "No response from h3. Some faults",
    ):
        assert part in text
