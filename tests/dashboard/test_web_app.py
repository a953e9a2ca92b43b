"""Which requests the dashboard accepts, and which commands it runs."""

from __future__ import annotations

import pytest

from faultline.dashboard.web_app import reason_to_refuse, validate_command
from faultline_common.reporting.exit_codes import UsageError

TOKEN = "a-token-of-some-length"
PAGE = {"host": "127.0.0.1:8787"}


@pytest.mark.parametrize(
    ("given", "headers", "reason"),
    [
        (TOKEN, PAGE, ""),
        (TOKEN, PAGE | {"origin": "http://127.0.0.1:8787"}, ""),
        ("", PAGE, "token"),
        ("ä", PAGE, "token"),
        (TOKEN, PAGE | {"origin": "http://evil.example"}, "Cross-origin"),
        (TOKEN, PAGE | {"origin": "http://127.0.0.1:9999"}, "Cross-origin"),
        (TOKEN, PAGE | {"origin": "null"}, "Cross-origin"),
        # In a DNS rebinding attack, another website's name resolves to 127.0.0.1.
        (TOKEN, {"host": "evil.example:8787"}, "127.0.0.1"),
        (TOKEN, {}, "127.0.0.1"),
    ],
)
def test_a_request_is_accepted_only_with_the_token_and_a_local_origin(
    given: str, headers: dict[str, str], reason: str
) -> None:
    message = reason_to_refuse(TOKEN, given, headers)
    assert reason in message
    assert bool(message) == bool(reason)


@pytest.mark.parametrize(
    ("typed", "expected"),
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
def test_a_command_line_is_accepted_only_if_it_is_a_single_allowed_command(
    typed: str, expected: list[str] | None
) -> None:
    if expected is None:
        with pytest.raises(UsageError):
            validate_command(typed.split())
    else:
        assert sorted(validate_command(typed.split())) == sorted(expected)
