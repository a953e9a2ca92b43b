"""The notation of schedules, which `--replay` accepts and the search prints."""

from __future__ import annotations

import pytest

from faultline.course.grader.sandbox.search.actions import (
    InvalidAction,
    format_schedule,
    parse_schedule,
)


@pytest.mark.parametrize(
    "schedule",
    [
        "h1:add:twin,h2w1,h2w1:request,h3r:reply:2,h1w2:send:1,h1r:kill",
        "h1:save,h1:restore,h2:last,h3:wait,h1:crash,h1:outage",
        "h1w1:replace,h1:wait:3600,h1:outage:5",
        "h1:add:huge,h1w1x30000,h1w1:kill",
    ],
)
def test_a_schedule_is_printed_as_it_was_written(schedule):
    assert format_schedule(parse_schedule(schedule)) == schedule


def test_a_repetition_stands_for_the_same_action_several_times():
    assert parse_schedule("h1w1:replyx3") == parse_schedule(",".join(["h1w1:reply"] * 3))


@pytest.mark.parametrize(
    "text",
    ["", "h1", "h4w1", "h1:kill", "h1w1:save", "h1:add", "h1:add:z", "h1w1:kill:1", "h1w1x0"],
)
def test_anything_else_is_refused(text):
    with pytest.raises(InvalidAction):
        parse_schedule(f"h1w1,{text}")
