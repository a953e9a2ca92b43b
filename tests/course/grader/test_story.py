"""The story of a failing schedule points at the bug."""

from __future__ import annotations

import re

import pytest

from faultline.course.grader.sandbox.search.actions import Verb, format_schedule, parse_schedule
from faultline.course.grader.sandbox.search.schedules.schedule_shrinking import (
    MAX_WASTED_ACTIONS,
    shrink,
)
from faultline.course.grader.sandbox.search.search_files import FILES, AddedFile
from faultline.course.grader.sandbox.search.stories.wrong_counts import State, WrongCounts
from tests.course.grader.test_search import ID, details, search, story  # noqa: F401 - a fixture

A = AddedFile("h1", "/in/a.csv", FILES["a"])
B = AddedFile("h1", "/in/b.csv", FILES["b"])
ONCE = {"the": 2, "ant": 1}
TWICE = {"the": 4, "ant": 2}
NOTHING = {}


def state(h1, h2, queued=(), files=(A,)):
    return State(files, queued, {"h1": h1, "h2": h2})


def first_wrong_step(states, final_repair=None):
    last = states[-1]
    return WrongCounts(last.files, last.replicas).first_wrong_step(states, final_repair)


def test_an_excess_that_is_corrected_is_not_marked():
    counts_on_h1 = [ONCE, TWICE, ONCE, TWICE, TWICE]
    step = first_wrong_step([state(counts, ONCE) for counts in counts_on_h1])
    assert (step.index, step.reason) == (3, "h1 has ant=2, but the files contain 1.")


def test_adding_a_file_does_not_hide_an_excess():
    excess = {"the": 4, "ant": 1}
    final = {"the": 6, "ant": 1, "bee": 1}
    states = [
        state(ONCE, ONCE),
        state(excess, ONCE),
        state(excess, ONCE, queued=[B], files=[A, B]),
        state(final, final, files=[A, B]),
    ]
    assert first_wrong_step(states).index == 1


def test_a_file_is_lost_when_its_last_copy_is():
    states = [
        state(NOTHING, NOTHING),  # add_file() has yet to send its command
        state(NOTHING, NOTHING, queued=[A]),
        state(ONCE, ONCE),
        state(NOTHING, ONCE),
        state(NOTHING, NOTHING),
        state(NOTHING, NOTHING),
    ]
    assert first_wrong_step(states).index == 4


def test_a_loss_that_is_made_up_is_not_marked():
    acknowledged_early = [state(NOTHING, NOTHING, queued=[A]), state(NOTHING, NOTHING)]
    states = [*acknowledged_early, state(ONCE, ONCE), state(NOTHING, NOTHING)]
    assert first_wrong_step(states).index == 3


def test_a_server_that_is_behind_is_only_wrong_after_the_final_repair():
    states = [state(ONCE, NOTHING, queued=[A]), *[state(ONCE, NOTHING)] * 3]
    step = first_wrong_step(states, final_repair=2)
    assert (step.index, step.reason) == (3, "The final repair is over, and h2 has ant=0.")


def test_equal_files_are_not_lost_while_each_server_may_have_one_of_them():
    files = [A, AddedFile("h1", "/in/old/a.csv", FILES["twin"])]
    states = [state(NOTHING, NOTHING, files, files), *[state(ONCE, ONCE, files=files)] * 3]
    assert first_wrong_step(states, final_repair=2).index == 3


def test_a_final_repair_is_marked_where_it_takes_counts_away():
    states = [state(ONCE, ONCE), state(ONCE, ONCE), state(ONCE, NOTHING), state(ONCE, NOTHING)]
    assert first_wrong_step(states, final_repair=1).index == 2


@pytest.mark.parametrize(("longest", "wait"), [(60, "h1:wait"), (8, "h1:wait:5")])
def test_a_wait_replaces_failed_repairs_that_only_let_time_pass(longest, wait):
    def seconds(action):
        if action.verb is Verb.WAIT:
            return action.seconds or 30
        return 1 if action.verb is Verb.LOSE_REQUEST else 0

    def fails(actions):
        text = format_schedule(actions)
        is_complete = text.startswith("h1:add:a,h1w1,") and text.endswith(",h1w2")
        return actions if is_complete and 3 <= sum(map(seconds, actions)) <= longest else None

    schedule = parse_schedule("h1:add:a,h1w1,h2r:request,h2r:request,h3r:request,h1w2")
    assert format_schedule(shrink(schedule, fails)) == f"h1:add:a,h1w1,{wait},h1w2"


def test_shrinking_gives_up_on_a_long_schedule_in_which_every_action_matters():
    schedule = parse_schedule(",".join(["h1w1,h1:outage"] * 200))
    lengths = []

    assert shrink(schedule, lambda candidate: lengths.append(len(candidate))) == schedule
    assert sum(lengths) <= MAX_WASTED_ACTIONS + len(schedule)


@pytest.mark.cluster
@pytest.mark.needs("bubblewrap")
def test_the_story_shows_an_expiry_the_wrong_step_and_the_skipped_actions(search):  # noqa: F811
    choose_id = "self.local.set('id', os.urandom(4).hex(), nx=True, ex=4)"
    edit = (f"file = {ID}", f"{choose_id}; file = self.local.get('id')")
    schedule = "h1:add:a,h2:restore,h1w1,h1w1,h1w1,h1w1,h1w1:kill,h1:wait:10"
    graded = search([edit], replay=schedule)

    assert "Skipped 1 action" in graded.outcome.search["covered"]
    assert "h2:restore (number 2)" in graded.outcome.search["covered"]
    assert graded.verdict.cause.endswith("/in/a.csv was counted twice."), details(graded)
    assert re.search(r"\(4 s later\)\n.*the key id expires\n.*\(6 s later\)", story(graded))
    assert re.search(r"HSET slots .* -> h1: 1\n +\^\^\^ .* h1 has ant=2", story(graded))
