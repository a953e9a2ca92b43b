"""Who may ask the dashboard, and who may not."""

from __future__ import annotations

import pytest

from faultline.dashboard.access import refusal
from faultline.dashboard.app import allowed
from provision.reporting.exit_codes import UsageError

TOKEN = "a-token-of-some-length"
PAGE = {"host": "127.0.0.1:8787"}


@pytest.mark.parametrize(
    ("given", "headers", "why"),
    [
        (TOKEN, PAGE, ""),
        (TOKEN, PAGE | {"origin": "http://127.0.0.1:8787"}, ""),
        ("", PAGE, "token"),
        ("ä", PAGE, "token"),
        (TOKEN, PAGE | {"origin": "http://evil.example"}, "Cross-origin"),
        (TOKEN, PAGE | {"origin": "http://127.0.0.1:9999"}, "Cross-origin"),
        (TOKEN, PAGE | {"origin": "null"}, "Cross-origin"),
        # A website whose name leads to 127.0.0.1
        (TOKEN, {"host": "evil.example:8787"}, "127.0.0.1"),
        (TOKEN, {}, "127.0.0.1"),
    ],
)
def test_who_may_ask(given: str, headers: dict[str, str], why: str) -> None:
    said = refusal(TOKEN, given, headers)
    assert why in said
    assert bool(said) == bool(why)


@pytest.mark.parametrize(
    ("typed", "runs"),
    [
        ("heal", ["heal"]),
        ("partition --isolate h1 --for 60", ["partition", "--isolate=h1", "--for=60"]),
        ("kill-worker --all --host=h1", ["kill-worker", "--all", "--host=h1"]),
        ("start-job --input --yes", ["start-job", "--input=--yes"]),
        ("start-job --input=--yes --input b", ["start-job", "--input=--yes", "--input=b"]),
        ("destroy --yes", None),
        ("heal destroy --yes", None),
        ("heal map-reduce --app /tmp/app.py", None),
        ("heal --only a -- destroy", None),
        ("heal --inventory other.toml", None),
        ("heal --al", None),
        ("", None),
    ],
)
def test_the_page_runs_one_command_with_its_own_options(typed: str, runs: list[str] | None) -> None:
    if runs is None:
        with pytest.raises(UsageError):
            allowed(typed.split())
    else:
        assert sorted(allowed(typed.split())) == sorted(runs)
