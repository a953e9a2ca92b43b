"""Which results the guard considers at risk when a host's Redis does not answer."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from provision.inventory.inventory_file import load
from provision.stored_results import guard, host_reports
from tests.support.netns import CHECKOUT
from wc.protocol import holdings

BOOKS = {"books": [0, 0]}
REDIS_IS_DOWN = {"errors": ["Redis is down"]}


@pytest.fixture
def risks_of_removing_h1(monkeypatch):
    """A function that returns the guard's objections, given the reports of h1 and h2."""

    def risks(h1, h2, *, durability="checkpoint", dry_run=False):
        inventory = load(CHECKOUT / "inventory.toml")
        inventory = replace(inventory, redis=replace(inventory.redis, durability=durability))
        by_host = {"h1": holdings.Holdings(**h1), "h2": holdings.Holdings(**h2)}
        monkeypatch.setattr(host_reports, "collect", lambda *_: host_reports.Reports(by_host, {}))
        removal = guard.last_copies(
            SimpleNamespace(inventory=inventory),
            doomed=[inventory.host("h1")],
            others=[inventory.host("h2")],
            remedy="",
            archives=True,
            dry_run=dry_run,
        )
        return guard.causes(removal.risks)

    return risks


def test_a_silent_redis_may_hold_any_result_that_another_host_remembers(risks_of_removing_h1):
    risks = risks_of_removing_h1(REDIS_IS_DOWN, {"at_risk": BOOKS})
    assert "only copy of job books" in risks
    assert "Redis is down" in risks


def test_a_silent_redis_may_be_removed_if_every_result_has_a_copy(risks_of_removing_h1):
    assert risks_of_removing_h1(REDIS_IS_DOWN, {"at_risk": BOOKS, "copies": BOOKS}) == ""


def test_the_contents_of_a_silent_redis_are_unknown_if_results_are_not_saved(risks_of_removing_h1):
    assert "Cannot tell" in risks_of_removing_h1(REDIS_IS_DOWN, {}, durability="none")


def test_no_copy_can_stand_in_for_a_result_whose_version_is_unknown(risks_of_removing_h1):
    damaged = {"at_risk": {"books": holdings.UNKNOWN_VERSION}}
    assert "h1 may have the only copy" in risks_of_removing_h1(damaged, {"copies": BOOKS})


def test_only_a_dry_run_counts_a_result_that_has_yet_to_be_saved(risks_of_removing_h1):
    reports = ({"at_risk": BOOKS}, {"served": BOOKS})
    assert risks_of_removing_h1(*reports, dry_run=True) == ""
    assert "only copy of job books" in risks_of_removing_h1(*reports)


def archive(*held, needed=(1, 2), origins=("h1", "h2")):
    splits = holdings.ArchivedSplits("books", "h1", origins, held, needed)
    return {"archives": [splits]}


def test_an_archive_is_protected_until_another_host_has_its_splits(risks_of_removing_h1):
    assert "job books" in risks_of_removing_h1(archive(1, 2), archive(1))
    assert risks_of_removing_h1(archive(1, 2), archive(1, 2)) == ""


def test_an_archive_is_not_protected_if_no_retraction_could_use_it(risks_of_removing_h1):
    assert risks_of_removing_h1(archive(1, 2, needed=[1]), archive(1)) == ""
    assert risks_of_removing_h1(archive(1, 2, origins=["h1", "removed"]), archive()) == ""
