"""What provisioning prints."""

from __future__ import annotations

import io
from unittest.mock import Mock

import pytest

from provision.agent.operations import Outcome
from provision.host import steps
from provision.host.operations import Command, Step, WriteFile, quarantine_data
from provision.host.plan import Options, Plan, Stage
from provision.inventory.inventory_file import load
from provision.step_reporter import Reporter
from tests.support.netns import CHECKOUT

INVENTORY = load(CHECKOUT / "inventory.toml")
ROUTINE = [
    steps.DIRECTORIES,
    Command("create /etc", ""),
    steps.CONFIGURATION,
    WriteFile("create redis.conf", "", b""),
    WriteFile("create wc.json", "", b""),
    steps.SUPERVISORD,
    Command("start supervisord", "", restarts=("redis", "workers")),
    steps.REDIS_FUNCTIONS,
    Command("load the function library", ""),
]


def printed(actions, *, is_new=False, is_brief=True):
    """Return the lines that are printed while h1 performs the actions."""
    host, out = INVENTORY.hosts[0], io.StringIO()
    with Reporter(["h1", "h2"], out, is_brief=is_brief) as reporter:
        cluster = Mock(inventory=INVENTORY, call=lambda *_: Outcome(succeeded=0))
        plan = Plan(cluster, Options(), reporter)
        plan.facts["h1"] = Mock(paths=[] if is_new else [INVENTORY.folder(host)])
        plan.stages["h1"] = [Stage(lambda _: iter(actions), gather_again=True)]
        plan.gather = Mock()
        plan.update(host)
    assert reporter.counts["h1"].changed == sum(type(one) is not Step for one in actions)
    return [line.removeprefix("changed  h1: ") for line in out.getvalue().splitlines()]


def test_routine_changes_take_one_line_unless_the_details_are_wanted():
    names = "directories, configuration, Redis functions"
    assert printed(ROUTINE) == [f"{names}; restarted redis and workers"]
    assert printed(ROUTINE, is_new=True) == ["new host; started redis and workers"]
    assert len(printed(ROUTINE, is_brief=False)) == 5


@pytest.mark.parametrize(
    ("step", "action", "is_new"),
    [
        (steps.SYSTEM_PACKAGES, Command("install redis-server", ""), True),
        (steps.CONFIGURATION, Command("convert Redis data", ""), False),
        (steps.SUPERVISORD, next(quarantine_data("dump.rdb")), False),
        (steps.REDIS_FUNCTIONS, Command("restore Redis settings", ""), False),
    ],
)
def test_a_change_that_is_not_routine_is_always_listed(step, action, is_new):
    assert printed([step, action], is_new=is_new) == [action.reason]


@pytest.mark.parametrize("prefix", ["", "h1: ", "h1 (root@server port 22): "])
def test_the_recap_mentions_a_failed_host_only_once(prefix: str) -> None:
    reporter = Reporter(["h1"], None)
    reporter.fail("h1", f"{prefix}Timed out.")
    assert reporter.recap().failed.count("h1") == 1


def test_a_host_that_failed_gets_no_other_conclusion():
    out = io.StringIO()
    reporter = Reporter(["h1", "h2"], out)
    reporter.fail("h1", "No disk.")
    for host in ("h1", "h2"):
        reporter.conclude(host, "nothing to remove")

    assert out.getvalue() == "failed   h1: No disk.\nok       h2: nothing to remove\n"


def test_an_error_that_several_hosts_share_is_reported_once():
    out = io.StringIO()
    reporter = Reporter(["h1", "h2", "h3"], out)
    for host, error in {
        "h1": "No such package.",
        "h2": "No disk.",
        "h3": "No such package.",
    }.items():
        reporter.fail(host, error)
    recap = reporter.recap()

    assert out.getvalue().count("No such package.") == 1
    assert recap.failed == "h1 and h3: No such package. h2: No disk."
    assert recap.answer["hosts"]["h3"]["error"] == "No such package."
