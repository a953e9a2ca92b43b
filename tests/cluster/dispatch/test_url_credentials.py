"""A URL with a password is refused before anything can show or store it."""

import pytest
from invoke.parser.context import ParserContext

from faultline.api import COMMANDS
from faultline.cluster.dispatch.usage_hints import explain, unknown_word_error
from faultline_common.reporting.exit_codes import UsageError


@pytest.mark.parametrize(
    ("option", "value"),
    [
        ("input", "http://ann:secret@example.org/a.txt"),
        ("input", "https://secret@example.org/a.txt?v=1"),
        ("input", "https://ann:secret?#@example.org/a.txt"),
        ("input", "s3://KEY:secret/more@bucket/*"),
        ("input", "simplecache::ftp://ann:secret@example.org/a.txt"),
        ("input", "az://container/a.txt?sv=1&sig=secret"),
        ("output", "sftp://ann:secret@example.org/out"),
        ("output", "https://example.org/out?X-Amz-Signature=secret"),
        ("address", "tcp://ann:secret@example.org:8786"),
        ("arg", "database=postgresql://ann:secret@example.org/shop"),
    ],
)
def test_a_url_with_credentials_is_refused_without_showing_them(option, value):
    with pytest.raises(UsageError, match=f"--{option} has a password") as caught:
        COMMANDS["map-reduce"].validate_options({option: value})
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize(
    "url",
    [
        "https://example.org/a.txt?sig=x&user=ann@example.org",
        "http://[::1]:8000/@ann/a:b@c.txt",
        "abfs://container@account.dfs.core.windows.net/day?=1/*",
        "webhdfs://example.org:9870/ann@example.org/*",
        "http://hidden@example.org/a.txt",  # this is how to name the file of an existing job
    ],
)
def test_other_inputs_are_accepted(url):
    COMMANDS["retract"].validate_options({"input": url})


@pytest.mark.parametrize(
    "word",
    [
        "http://ann:secret@example.org/a.txt",
        "http://ann:secret's@example.org/a.txt",
        "--inptu=https://example.org/a.txt?sig=secret",
        "simplecache::https://example.org/a.txt?key=secret",
    ],
)
def test_a_misplaced_url_is_reported_without_its_secret(word):
    error = unknown_word_error(word, ParserContext("start-job"))
    message = explain(error, COMMANDS)
    assert "example.org/a.txt" in message
    assert "secret" not in message
