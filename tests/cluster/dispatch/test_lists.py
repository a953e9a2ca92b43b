"""The Python API converts option values, and refuses those that are ambiguous or invalid."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

import faultline
from faultline.all_commands import COMMANDS
from tests.support.netns import unique_name


@pytest.mark.parametrize(
    ("command", "option", "value", "plain"),
    [
        ("destroy", "limit", {"h3", "h2"}, ["h2", "h3"]),
        ("top", "job", ["a"], "a"),
        ("top", "limit", 0, 0),
        ("delete-job", "older_than", timedelta(days=1), 86400),
        ("map-reduce", "arg", {"pattern": "a=b"}, ["pattern=a=b"]),
        ("map-reduce", "output", Path("~/out"), str(Path.home() / "out")),
        ("start-job", "input", iter([Path("a,b"), "c"]), ["a,b", "c"]),
    ],
)
def test_option_values_are_converted_to_strings_numbers_and_lists(
    command: str, option: str, value: Any, plain: Any
) -> None:
    assert COMMANDS[command].validate_options({option: value}) == {option: plain}


@pytest.mark.parametrize(
    ("command", "options", "reason"),
    [
        ("destroy", {"limit": [], "yes": True}, "limit is an empty list"),
        ("destroy", {"yes": "no"}, "yes must be True or False, got 'no'"),
        ("destroy", {}, "Pass yes=True"),
        ("partition", {"isolate": iter(())}, "isolate is an empty list"),
        ("start_job", {"input": []}, "input.* empty list"),
        ("top", {"job": ["a", "b"]}, "job takes one value, got 2"),
        ("top", {"limit": timedelta(1)}, "not a valid value for limit"),
        ("top", {"limt": 1}, "option: limt.* job, limit"),
    ],
)
def test_an_ambiguous_or_invalid_value_is_refused(
    command: str, options: dict[str, Any], reason: str, tmp_path: Path
) -> None:
    inventory = tmp_path / "inventory.toml"
    inventory.write_text(f'[cluster]\nname = "{unique_name()}"\nconnection = "loopback"\n')
    with pytest.raises(faultline.Error, match=reason):
        getattr(faultline.Cluster(inventory), command)(**options)
