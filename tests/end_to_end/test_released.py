"""This version supports the whole interface of earlier releases, as recorded in released.txt."""

from __future__ import annotations

import inspect
import json
import shlex
from collections.abc import Iterator
from dataclasses import replace
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest

import faultline
from faultline import results
from tests.end_to_end import interface
from tests.support.environments import preinstall
from tests.support.fab_server import forking_fab
from tests.support.netns import CHECKOUT, netns_cluster

LINES = Path(__file__).with_name("released.txt").read_text().splitlines()
#: Inventory settings. The commands in released.txt need workers and a user program.
TABLES: dict[str, Any] = {
    "programs": [{"name": "node", "command": "sleep 3000"}],
    "workers": {"per_host": 1},
    "repair": {"interval_seconds": 0},
}
#: The result types that earlier releases provided, by module within faultline.control.
MOVED_TYPES = {
    "operations.checkpoint": "Checkpoints",
    "operations.connect": "Place",
    "operations.job_list": "Deleted Jobs",
    "operations.jobs": "JobResult",
    "operations.logs": "Log",
    "operations.map_reduce": "Output",
    "operations.own_programs": "Readiness",
    "operations.record_history": "Recorded",
    "operations.repair": "Transfer",
    "operations.revising": "Retried",
    "operations.runs": "Runs Timeline",
    "operations.stream": "EndedStream StreamResult Windows",
    "operations.words": "Counts",
    "read_repair": "Repair",
    "status.gathering": "Status",
    "verify": "Verdict",
}


def rows(prefix: str) -> list[list[str]]:
    """Return the fields of each line in released.txt that starts with ``prefix``."""
    return [line.removeprefix(prefix).split(" -> ") for line in LINES if line.startswith(prefix)]


def keys(value: Any, path: str = "") -> Iterator[str]:
    """Yield the path of each key, such as hosts.h1.ok. List indexes are omitted."""
    if isinstance(value, dict):
        for key, item in value.items():
            yield f"{path}{key}"
            yield from keys(item, f"{path}{key}.")
    for item in value if isinstance(value, list) else ():
        yield from keys(item, path)


def write_files(folder: Path) -> None:
    for name in "abc":
        (folder / f"{name}.txt").write_text("the words of a file\n" * 100)
    (folder / "table.csv").write_text("id,body\n1,some words\n")
    history = faultline.History()
    with history.write("x", 1):
        pass
    history.save(folder / "history.jsonl")


@pytest.mark.parametrize("kind", interface.DESCRIBERS)
def test_the_released_interface_is_still_offered(kind: str) -> None:
    released = rows(f"{kind} ")
    assert released

    broken = {}
    for name, facts in released:
        current = list(interface.DESCRIBERS[kind](name))
        if changes := interface.breaks(facts.split(), current):
            broken[name] = changes
    assert broken == {}


def test_settings_still_accept_their_released_values() -> None:
    for setting, values in rows("values "):
        assert list(interface.accepted_values(setting, values.split())) == values.split(), setting


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        (lambda key, limit=5, more=None, *, extra=1: None, []),
        (lambda key="x", limit=5: None, []),
        (lambda key: None, ["lost 2:limit", "lost limit=5"]),
        (lambda key, limit=6: None, ["lost limit=5"]),
        (lambda key, more=None, limit=5: None, ["lost 2:limit"]),
        (lambda key, /, limit=5: None, ["lost key"]),
        (lambda key, limit=5, *, extra: None, ["requires extra"]),
    ],
)
def test_only_incompatible_changes_count_as_breaks(changed, expected) -> None:
    def facts(function):
        return list(interface.parameter_facts(inspect.signature(function).parameters.values()))

    assert interface.breaks(facts(lambda key, limit=5: None), facts(changed)) == expected


@pytest.mark.parametrize("module", MOVED_TYPES)
def test_result_types_keep_their_import_paths(module: str) -> None:
    moved = import_module(f"faultline.control.{module}")
    for name in MOVED_TYPES[module].split():
        assert getattr(moved, name) is getattr(results, name)


@pytest.mark.cluster
def test_released_commands_keep_their_exit_codes_and_json_keys(
    folder: Path, tmp_path: Path
) -> None:
    write_files(folder)
    with netns_cluster(tmp_path, **TABLES) as hosts, forking_fab(CHECKOUT, fork_agents=True) as fab:
        preinstall(hosts.inventory)
        cluster = replace(hosts, program=(str(fab),))
        for line, code, expected in rows("$ "):
            words = shlex.split(line.replace("DIR", str(folder)))
            answer = json.loads(cluster.fab(*words, "--json", code=int(code)).stdout)
            assert set(expected.split()) - set(keys(answer)) == set(), line
