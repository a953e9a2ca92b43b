"""The merged list around a violation, built from saved runs."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from faultline.cluster.runs.log_lines import split_time
from faultline.cluster.runs.record_history import keep_history
from faultline.cluster.runs.run_folders import Run
from faultline.cluster.runs.violation_context import describe_violation, last_lines
from faultline.history.checker import judge
from faultline.history.operation import OK, Operation
from provision.agent.programs.capture import stamped
from provision.inventory.inventory_file import load
from tests.support.records import fault_record

START = 1.8e9


def operation(process: str, kind: str, at: float, value: object) -> Operation:
    return Operation(process, kind, "x", START + at, START + at + 0.01, OK, value)


def fault(text: str, began: float, ended: float) -> dict[str, object]:
    return fault_record(START + began, START + ended, text=text)


def log(*lines: tuple[float, str]) -> str:
    return "".join(f"{stamped(START + at, text)}\n" for at, text in sorted(lines))


def word(number: int) -> str:
    """Return a different word for every number, so that lines do not look like repeats."""
    return "".join(chr(ord("g") + int(digit)) for digit in str(number))


STALE_READ = [
    operation("h2", "read", 0, None),
    operation("h1", "write", 19, "old"),
    operation("h2", "write", 20, "new"),
    operation("h1", "read", 21, "old"),
]


@pytest.fixture
def listed(tmp_path: Path):
    """Return a function that saves a run and returns its list."""
    path = tmp_path / "inventory.toml"
    path.write_text(f'[cluster]\nname = "moment"\n[runs]\nfolder = "{tmp_path}/runs"\n')

    def save(history, logs, faults=()) -> list[str]:
        verdict = judge(history, faults=faults)
        return describe_violation(
            Run.load(keep_history(load(str(path)), "test", history, verdict, logs))
        )

    return save


def assert_in_order(lines: list[str], *patterns: str) -> None:
    assert re.search("(?s:.*)".join(patterns), "\n".join(lines)), "\n".join(lines)


def test_a_history_without_a_violation_has_no_list(listed):
    assert listed(STALE_READ[:3], {"h1-node.log": log((1, "hello"))}) == []


def test_the_election_before_a_stale_read_is_listed_however_chatty_the_programs_are(listed):
    requests = [(n / 100, f"GET /x from port {n}") for n in range(3000)]
    chatter = [(n / 100, f"user {word(n)} came") for n in range(3000)]
    logs = {
        "h1-node.log": log(*[(n / 100, f"leader sees {word(n)}") for n in range(3000)]),
        "h2-node.log": log((0, "starting"), (17.5, "became leader of term 2"), *requests, *chatter),
        "h3-node.log": log((18, "compacted")),
        "exits.log": log((16, "h3 node ended unexpectedly")),
    }
    lines = listed(STALE_READ, logs, [fault("over", 1, 2), fault("paused", 3, 25)])
    assert len(lines) <= 60
    assert_in_order(
        lines,
        r" 3.000 s  fault +h1 node paused \(until 25.000 s\)",
        r"16.000 s  exits +h3 node ended",
        r"17.500 s  h2-node +became leader of term 2",
        r"18.000 s  h3-node +compacted",
        r">>> +20.000 s  client h2 +write 'x' 'new' \(succeeded at 20.010 s\)",
        r">>> +21.000 s  client h1 +read 'x': 'old'",
        r"Left out: [\d,]+ log lines",
        r"/runs/test-",
    )
    assert not any("starting" in line or " over" in line for line in lines)


def test_a_lost_write_is_listed_with_the_faults_nearest_to_it(listed):
    history = [operation("h1", "add", 0, "h1-7"), operation("h2", "read_all", 100, [])]
    faults = [fault(word(n), n, n + 0.5) for n in range(1, 100, 3)]
    stored = [(n / 10, f"stored h1-{n + 7}") for n in range(1000)]
    lines = listed(history, {"h1-node.log": log(*stored, (1.6, "dropped 3 entries"))}, faults)
    assert len(lines) <= 60
    assert_in_order(
        lines,
        r"stored h1-7\n",
        r"1.000 s  fault ",
        r"1.500 s  fault ends",
        r"dropped 3 entries",
        r">>> +100.000 s",
        r"Left out: .* 25 faults",
    )
    assert sum("stored" in line for line in lines) == 3
    assert_in_order(lines, r"stored h1-8 +\[\+\d+ similar\]")


def test_users_logs_are_escaped_and_those_without_times_are_named(listed):
    logs = {
        "own.log": f"{START + 20.5} \x1b[2Jred\x07\n  a second line\n",
        "old.log": "no times here\n",
        "elsewhere.log": log((3620, "an hour off")),
        "quiet.log": "",
    }
    lines = listed(STALE_READ, logs)
    assert all(line.isprintable() and "quiet" not in line for line in lines)
    assert_in_order(
        lines,
        r"20.500 s  own +\\x1b\[2Jred\\x07\n +20.500 s  own +a second line",
        "elsewhere.log .* time zone",
        "old.log has no usable times",
    )


def test_the_last_lines_include_every_log(tmp_path):
    (tmp_path / "loud.log").write_text(log(*[(n, word(n)) for n in range(1, 1000)]))
    (tmp_path / "quiet.log").write_text(log((0, "hello")))
    lines = last_lines(tmp_path.iterdir(), START)
    assert "hello" in lines[0]
    assert lines[-2:] == [f"     999.000 s  loud   {word(999)}", "Left out: 980 log lines."]


@pytest.mark.parametrize(
    "time",
    [
        "2027-01-15T08:00:00.5Z",
        "2027-01-15 09:00:00,500+01:00",
        "[2027/01/15 08:00:00.500 UTC]",
        "1800000000.5",
    ],
)
def test_common_timestamps_are_recognized(time):
    assert split_time(f"{time} text") == (START + 0.5, "text")


def test_damage_is_listed_ahead_of_start_up_messages_and_repeated_errors(listed):
    banner = [f"warning: option {word(n)} is not set" for n in range(80)]
    lines = [(at + n / 1000, text) for at in (-1, 20.5) for n, text in enumerate(banner)]
    lines += [(20 + n / 5, f"error: no route to peer {n}") for n in range(5)]
    lines.append((17, "bad checksum in block 1"))
    cut = fault("without power", 16, 16.5) | {"lost": {"files": 1, "largest": {"wal": 512}}}
    shown = listed(STALE_READ, {"h1-node.log": log(*lines)}, [cut])
    assert_in_order(shown, "h1 lost 512 bytes of 'wal'", "bad checksum", r"peer \d +\[\+4 similar")
    assert sum("is not set" in line for line in shown) == 2
