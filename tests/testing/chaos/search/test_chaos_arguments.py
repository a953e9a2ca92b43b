"""The arguments of `chaos(clients=...)`."""

from functools import partial

import pytest

import faultline
from faultline.models import Queue
from faultline.testing.chaos.search.chaos_arguments import validated_leader, validated_setup
from tests.support.netns import write_inventory

PROGRAMS = [{"name": "store", "command": "./store", "hosts": ["h1"]}]


def generator(history):
    yield history


async def coroutine(history):
    pass


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"clients": None, "leader": print}, "leader requires a client function"),
        ({"leader": lambda: "h1"}, r"leader must be a function that takes \(host\)"),
        ({"faults": "kil"}, "must be one of .*delay, loss, reset"),
        ({"clients": None, "setup": print}, "setup requires a client function"),
        ({"setup": lambda: None}, r"setup must be a function that takes \(host\) or \(history, "),
        ({"setup": generator}, "setup cannot be a generator"),
        ({"clients": None, "check": print}, "check requires a client function"),
        ({"clients": None, "model": Queue}, "model requires a client function"),
        ({"model": Queue()}, "The model must be a class"),
        ({"model": range}, "Creating range without arguments raised TypeError"),
        ({"check": False}, r"check must be a function that takes \(history\), got False"),
        ({"check": lambda history, host: None}, r"check must be a function that takes \(history"),
        ({"check": list}, "got the class list.*`model`"),
        ({"check": generator}, "check cannot be a generator"),
        ({"check": partial(coroutine)}, "check cannot be async"),
        ({"allow": "crashes"}, "`allow` must be .* or exits, got 'crashes'"),
        ({"availability": 0}, "`within` must be a positive number"),
        ({"availability": {"within": 5, "clients": "h9"}}, "`clients` must be .*h9"),
        ({"availability": {"whithin": 5}}, "Cannot use availability=.*whithin"),
        ({"rnus": 2}, "No such option: rnus"),
        ({"workload": "job"}, "workload cannot be used with clients"),
        ({"shrink_for": "long"}, "shrink_for must be a duration"),
        ({"schedule": [(1, "kill")], "seed": 1}, "seed cannot be used with schedule"),
        ({"schedule": [(5, "kill")], "duration": 2}, "longer `duration`"),
        ({"schedule": ["kill"]}, "step 1: Expected a pair"),
        ({"schedule": [(1, "kill --host {leader}")]}, "needs the `leader` function"),
        ({"schedule": [(1, "kill --host {follower2}")], "leader": print}, "step 1: .*follower2"),
    ],
)
def test_invalid_arguments_are_refused_before_anything_runs(tmp_path, options, message):
    cluster = {"name": "unused", "connection": "netns", "counting": False}
    hosts = write_inventory(tmp_path / "inventory.toml", {"cluster": cluster, "programs": PROGRAMS})
    with pytest.raises(faultline.Error, match=message):
        faultline.Cluster(hosts.path).chaos(**{"clients": lambda history, host: None} | options)


@pytest.mark.parametrize(
    ("setup", "received"),
    [
        (lambda host: [host], ["host"]),
        (lambda host, n=3: [host, n], ["host", 3]),
        (lambda *arguments: list(arguments), ["host"]),
        (lambda history, host: [history, host], ["history", "host"]),
        (lambda history, host, n=3: [history, host, n], ["history", "host", 3]),
        (partial(lambda host, n: [host, n], n=3), ["host", 3]),
    ],
)
def test_setup_only_gets_the_history_if_it_needs_two_arguments(setup, received):
    assert validated_setup(setup)("history", "host") == received


def test_a_function_may_have_annotations_that_only_a_type_checker_can_resolve():
    def leader(host: OnlyForTypeCheckers):  # noqa: F821
        return host

    assert validated_leader(leader) is leader
