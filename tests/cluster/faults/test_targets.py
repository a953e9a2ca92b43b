"""Selecting the targets of a fault, and the table of fault commands. No cluster is started."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline.cluster.faults import registry
from faultline.cluster.faults.fault_call import FaultCall
from faultline.cluster.faults.kind import ANY
from faultline.cluster.faults.kinds.crash import POINTS
from faultline.cluster.faults.targets import select
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.result import Listener
from provision.inventory.schema import Inventory
from tests.support.netns import unique_name, write_inventory
from wc.worker.crash_points import NAMES


@pytest.fixture
def inventory(tmp_path: Path) -> Inventory:
    """Three hosts with two regular and two extra workers each. h1 runs Redis and h2 runs `node`."""
    document = {
        "cluster": {"name": unique_name(), "connection": "netns"},
        "redis": {"replication": "single"},
        "workers": {"max_per_host": 4},
        "hosts": [{"name": f"h{n}", "address": f"198.18.0.{n}"} for n in (1, 2, 3)],
        "programs": [{"name": "node", "command": "sleep 60", "hosts": ["h2"]}],
    }
    return write_inventory(tmp_path / "lab.toml", document).inventory


@pytest.mark.parametrize(
    ("program", "options", "expected"),
    [
        ("worker", {}, "h1 worker-0"),
        ("worker", {"host": "h2"}, "h2 worker-0"),
        ("worker", {"host": "h1,h3"}, "h1 worker-0, h3 worker-0"),
        ("worker", {"host": ["h1", "h3"], "worker": 1}, "h1 worker-1, h3 worker-1"),
        ("worker", {"host": "h3", "worker": "worker-3"}, "h3 worker-3"),
        ("worker", {"host": "h3", "all": True}, "h3 worker-0, h3 worker-1"),
        ("worker", {"worker": 0, "all": True}, "h1 worker-0, h2 worker-0, h3 worker-0"),
        ("redis", {}, "h1 redis"),
        (ANY, {"process": "redis", "all": True}, "h1 redis"),
        (ANY, {"process": "worker", "host": "h2", "all": True}, "h2 worker-0, h2 worker-1"),
        (ANY, {"process": "worker-1"}, "h1 worker-1"),
        (ANY, {"process": "node"}, "h2 node"),
        (ANY, {}, "h2 node"),
    ],
)
def test_options_select_the_expected_targets(
    inventory: Inventory, program: str, options: dict[str, Any], expected: str
) -> None:
    chosen, seed = select(FaultCall(inventory, Listener(), **options), program)
    assert (", ".join(target.label for target in chosen), seed) == (expected, None)


def test_extra_workers_can_be_selected_as_targets(inventory: Inventory) -> None:
    request = FaultCall(inventory, Listener(), host="h1", all=True)
    chosen, _ = select(request, "worker", with_extra=True)
    assert [one.name for one in chosen] == [f"worker-{number}" for number in range(4)]


def test_a_seed_reproduces_a_random_target(inventory: Inventory) -> None:
    request = FaultCall(inventory, Listener(), random=True)
    first, seed = select(request, "worker")
    assert select(request._replace(seed=seed), "worker") == (first, seed)
    drawn = [select(request._replace(seed=n), "worker") for n in range(64)]
    assert [seed for _, seed in drawn] == list(range(64))
    assert len({target.label for (target,), _ in drawn}) == 6


ERRORS: dict[str, dict[str, Any]] = {
    "--host: There is no host": {"host": "h1,h9"},
    "Choose from h1": {"process": "redis", "host": "h2"},
    'Did you mean "node"': {"process": "nodes"},
    "--worker cannot be combined": {"process": "redis", "worker": 0},
    "between 0 and 3": {"worker": 4},
    "got 'x'": {"worker": "x"},
    "cannot be used together": {"all": True, "random": True},
    "--seed requires --random": {"seed": 0},
    "got '-1'": {"random": True, "seed": -1},
}


@pytest.mark.parametrize("message", ERRORS)
def test_an_invalid_selection_is_rejected(inventory: Inventory, message: str) -> None:
    with pytest.raises(UsageError, match=message):
        select(FaultCall(inventory, Listener(), **{"process": "worker"} | ERRORS[message]), ANY)


def test_the_crash_command_and_the_worker_define_the_same_crash_points() -> None:
    assert POINTS == NAMES


def test_every_kind_of_fault_has_commands_to_inject_and_heal_it() -> None:
    assert set(registry.COMMANDS) <= CoreCluster.commands().keys()
    assert all(kind.ends for kind in registry.KINDS.values() if kind.lasts)


ALIASES = [
    *("slow-worker", "restore-worker", "pause-worker", "resume-worker", "kill-worker"),
    *("kill-driver", "kill-redis", "stop-redis", "start-redis"),
]


@pytest.mark.parametrize("name", ALIASES)
def test_an_alias_runs_the_general_command_with_a_preset_process(name: str) -> None:
    verb, process = name.split("-")
    alias, general = CoreCluster.commands()[name], CoreCluster.commands()[verb]
    assert (alias.body, alias.preset) == (general.body, {"process": process})
    assert {*alias.parameters, "process"} == {*general.parameters} - {*alias.hidden}
    assert alias.doc.startswith(f"Alias for `{verb} --process {process}`.")


def test_a_healing_command_is_recognized_whether_or_not_it_uses_an_alias() -> None:
    for line in ("kill-redis --off", "kill --process redis --off"):
        assert registry.ended_by(line.split()) is registry.KINDS["kill-redis"]
    assert registry.ended_by(["kill", "--process", "redis"]) is None


def test_only_the_workers_that_a_host_has_can_be_selected(tmp_path: Path) -> None:
    hosts = [{"name": f"h{n}", "address": f"198.18.0.{n}", "workers": n} for n in (1, 2)]
    document = {"cluster": {"name": unique_name(), "connection": "netns"}, "hosts": hosts}
    inventory = write_inventory(tmp_path / "lab.toml", document).inventory

    def labels(**options: Any) -> list[str]:
        targets, _ = select(FaultCall(inventory, Listener(), **options), "worker")
        return [target.label for target in targets]

    assert labels(all=True) == ["h1 worker-0", "h2 worker-0", "h2 worker-1"]
    assert labels(worker=1) == ["h2 worker-1"]
    with pytest.raises(UsageError, match="--worker"):
        labels(worker=1, host="h1,h2")
