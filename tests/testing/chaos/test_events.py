"""Steps that wait for an event. test_run_series.py and test_bug_search.py play them."""

import os
import time

import pytest

from faultline.history.operation import read
from faultline.history.recording import History
from faultline.testing.chaos import scenario
from faultline.testing.chaos.scenario import Scenario, Step
from faultline.testing.chaos.written_scenarios import rehearse
from faultline_common.reporting.exit_codes import UsageError
from provision.agent.log_watch import RECENT_BYTES, WatchLogs
from provision.agent.programs.capture import stamped


def test_an_event_is_saved_with_its_step_but_is_not_part_of_the_command():
    step = Step(1, r"""pause --on-log 'term \d+ "won"' --host {source} --for 2""")
    (loaded,) = scenario.load(Scenario.of([step]).dump(), "scenario.toml").steps
    assert loaded.event == ("--on-log", r'term \d+ "won"', scenario.EVENT_SECONDS)
    assert loaded.words == ["pause", "--host", "{source}", "--for", "2"]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--on-log '('", "--on-log must be a regular expression"),
        ("--on-log", "--on-log needs a value"),
        ("--on-log a --on-ack add", "waits for one event"),
        ("--within 3", "waits for one event"),
        ("--on-ack add --within soon", "--within must be"),
    ],
)
def test_an_invalid_event_is_refused(options, message):
    with pytest.raises(UsageError, match=message):
        scenario.parse_step({"at": 1, "run": f"kill {options}"}, "step 1")


def test_a_source_needs_an_earlier_event():
    waiting = Step(2, "kill-worker --host {source} --on-log started")
    rehearse("inventory.toml", [waiting, Step(2, "kill-redis --host {source}")], "schedule")
    with pytest.raises(UsageError, match=r"step 1: .*\{source\} needs --on-log"):
        rehearse("inventory.toml", [Step(1, "kill-redis --host {source}"), waiting], "schedule")


def test_only_new_and_complete_lines_of_a_log_match(tmp_path):
    log = tmp_path / "log/node.log"
    log.parent.mkdir()
    old_lines = stamped(time.time() - 600, "won 1\n") * (RECENT_BYTES // 10)
    log.write_text(f"{old_lines}won 1\n")
    request = WatchLogs(programs=["node", "absent"], pattern=r"^won \d$", seconds_ago=60)
    reports = request.run(str(tmp_path))

    def has_matched_after(text):
        with log.open("a") as file:
            file.write(text)
        return next(reports)

    assert not has_matched_after(stamped(time.time(), "won 2"))
    assert not has_matched_after("0\n")
    assert has_matched_after(stamped(time.time(), "won 3\n"))
    log.rename(log.with_suffix(".log.1"))
    assert has_matched_after(stamped(time.time(), "won 4\n"))
    assert has_matched_after("won 5\n")  # as the word count's programs log it


def test_each_operation_is_seen_once_when_it_has_ended():
    history = History()
    with history.add("s", "before"):
        pass
    newly_ended = history._journal.follow()

    with history.add("s", "after"):
        assert newly_ended() == []
    (line,) = newly_ended()
    assert read(line)[0].value == "after"

    record = f"\n1\tended\t{line}\t".encode()
    os.write(history._journal.descriptor, record[:20])
    assert newly_ended() == []
    os.write(history._journal.descriptor, record[20:])
    assert newly_ended() == [line]
    assert newly_ended() == []
