"""Data-driven tests of the provisioning operations.

tests/data/operations/NAME.json has the cases for the operation NAME. Each case gives a host's facts
and the operation's arguments, followed by the expected actions or error. A case lists only the
fields that matter. JSON has no octal numbers or bytes, so "0o640" stands for a file mode and
"b:text" for bytes. "bundle:NAME" is a bundle whose content is b"zip".
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from provision.agent.facts import PathFact, UserFact
from provision.agent.faults.engine import ActiveFault
from provision.agent.inspection import Listener
from provision.host import operations
from provision.host.facts import Facts
from provision.host.operations import PreconditionError
from provision.host.supervisord import supervision
from provision.software.wheels import Bundle

FOLDER = Path(__file__).parents[2] / "data" / "operations"
CASES = [
    pytest.param(file.stem, case, id=f"{file.stem}: {case['case']}")
    for file in sorted(FOLDER.glob("*.json"))
    for case in json.loads(file.read_text())
]


def decode(value: Any) -> Any:
    if isinstance(value, str) and value.startswith("0o"):
        return int(value, 8)
    if isinstance(value, str) and value.startswith("b:"):
        return value[2:].encode()
    if isinstance(value, str) and value.startswith("bundle:"):
        return Bundle(value.removeprefix("bundle:"), lambda: b"zip")
    return value


def facts_from(raw: dict[str, Any]) -> Facts:
    built: dict[str, Any] = dict(raw)
    for name in (
        "unused_environments",
        "pending",
        "foreign",
        "exposed",
    ):
        built[name] = frozenset(raw.get(name, ()))
    built["paths"] = {path: PathFact(**fact) for path, fact in raw.get("paths", {}).items()}
    built["users"] = {name: UserFact(**fact) for name, fact in raw.get("users", {}).items()}
    built["listeners"] = [Listener(*row) for row in raw.get("listeners", ())]
    blank_fault = {"fault": "", "traits": [], "target": "", "text": "", "seconds_left": 0}
    built["faults"] = [ActiveFault(**blank_fault | fault) for fault in raw.get("faults", ())]
    return Facts(**built)


@pytest.mark.parametrize(("name", "case"), CASES)
def test_an_operation_yields_the_expected_actions(name: str, case: dict[str, Any]) -> None:
    operation = getattr(operations, name, None) or getattr(supervision, name)
    arguments = [decode(value) for value in case["arguments"]]
    options = {key: decode(value) for key, value in case.get("options", {}).items()}

    def run() -> list[Any]:
        return list(operation(facts_from(case["facts"]), *arguments, **options))

    if "refused" in case:
        with pytest.raises(PreconditionError) as caught:
            run()
        for fact in case["refused"].split(" ... "):
            assert fact in str(caught.value)
        return
    actions = run()
    assert [type(action).__name__ for action in actions] == [e["kind"] for e in case["expected"]]
    for action, expected in zip(actions, case["expected"], strict=True):
        for field, value in expected.items():
            if field != "kind":
                actual = getattr(action, field)
                actual = list(actual) if isinstance(actual, tuple) else actual
                assert actual == decode(value), field
