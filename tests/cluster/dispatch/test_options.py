"""Parsing option values, and the messages for invalid ones."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from faultline.cluster.jobs.options import option_values
from faultline.cluster.jobs.options.job_request import job_request
from faultline_common.reporting.exit_codes import UsageError
from provision.inventory.inventory_file import load
from provision.inventory.schema import Inventory
from wc.jobs.job_options import JOB_OPTIONS

INVENTORY = """
[cluster]
name = "lab"
connection = "netns"
[job]
{job}
[redis]
{redis}
[[hosts]]
name = "h1"
address = "198.18.0.1"
"""


def inventory(folder: Path, job: str, redis: str = "") -> Inventory:
    path = folder / "inventory.toml"
    path.write_text(INVENTORY.format(job=job, redis=redis))
    return load(path)


@pytest.mark.parametrize(
    ("typed", "value"),
    [
        ("auto", "auto"),
        ("65536", 65536),
        ("1b", 1),
        ("500kb", 500_000),
        ("8MB", 8_000_000),
        ("8 MiB", 8 << 20),
        ("64KiB", 64 << 10),
        ("1GB", 10**9),
        ("1GiB", 1 << 30),
    ],
)
def test_split_size_accepts_units(typed: str, value: int | str) -> None:
    assert option_values.SPLIT_SIZE.option("--split-size", typed) == value


@pytest.mark.parametrize("typed", ["0", "0MB", "-1", "1.5MB", "8TB", "MB", "", "auto ", "8MB x"])
def test_an_invalid_split_size_is_refused(typed: str) -> None:
    with pytest.raises(UsageError, match=r"--split-size .*auto.* size between 1B.*got '"):
        option_values.SPLIT_SIZE.option("--split-size", typed)


@pytest.mark.parametrize(("typed", "value"), [("0", 0), ("25", 25)])
def test_the_row_limit_may_be_any_non_negative_integer(typed: str, value: int) -> None:
    assert option_values.ROWS.option("--limit", typed) == value


@pytest.mark.parametrize("typed", ["-1", "1.5", "ten", "", "1e3", "+1", "²"])
def test_an_invalid_limit_is_refused(typed: str) -> None:
    with pytest.raises(UsageError, match=r"--limit .*integer of at least 0, got '"):
        option_values.ROWS.option("--limit", typed)


@pytest.mark.parametrize(
    ("typed", "value"),
    [("2", 2.0), ("0.5", 0.5), ("1e1", 10.0), ("2s", 2.0), ("500ms", 0.5), ("1.5m", 90.0)],
)
def test_an_interval_accepts_units(typed: str, value: float) -> None:
    assert option_values.EVERY.option("--every", typed) == value


@pytest.mark.parametrize("typed", ["0", "-1", "inf", "nan", "soon", "", "1w", "1 h 2 m"])
def test_an_invalid_interval_is_refused(typed: str) -> None:
    with pytest.raises(UsageError, match=r"--every .*between 10ms and 24h.*got '"):
        option_values.EVERY.option("--every", typed)


def test_the_tokenizer_and_publish_options_reject_unknown_keywords() -> None:
    typed = {"tokenizer": "tweets-csv"}
    assert option_values.parse_options(JOB_OPTIONS, typed) == typed
    assert option_values.PUBLISH.option("--publish", "all") == 0
    assert (
        option_values.PUBLISH.option("--publish", "auto") == option_values.DEFAULT_PUBLISHED_WORDS
    )
    with pytest.raises(UsageError, match=r"whitespace, letters, tweets.*'words'"):
        option_values.parse_options(JOB_OPTIONS, {"tokenizer": "words"})
    with pytest.raises(UsageError, match=r"auto.*all.*at least 1, got '0'"):
        option_values.PUBLISH.option("--publish", "0")


@pytest.mark.parametrize(("written", "value"), [('"auto"', "auto"), ("123", 123)])
def test_split_size_defaults_to_the_inventory_setting(
    written: str, value: int | str, tmp_path: Path
) -> None:
    request = job_request(inventory(tmp_path, f"split_size = {written}"), ["/x/*"])
    assert request["split_size"] == value


def test_an_invalid_default_in_the_inventory_is_refused(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match=r"--tokenizer .*'unheard-of'"):
        job_request(inventory(tmp_path, 'tokenizer = "unheard-of"'), ["/x/*"])


@pytest.mark.parametrize("typed", ["0", "2", "all", "1.0"])
def test_the_write_quorum_must_be_between_one_and_the_number_of_replicas(
    typed: str, tmp_path: Path
) -> None:
    with pytest.raises(UsageError, match=r"--write-quorum must be 1, got '"):
        job_request(inventory(tmp_path, ""), ["/x/*"], write_quorum=typed)


@pytest.mark.parametrize(
    ("mode", "options", "message"),
    [
        ("crdt", {"commit": "fcall"}, '--commit fcall requires replication = "single"'),
        ("single", {"commit": "both"}, "delta, fcall, pipeline, per-word.*'both'"),
        ("single", {"commit": "fcall", "publish": "10"}, "--publish 10 cannot .*--commit fcall"),
        ("single", {"commit": "delta", "update": True, "name": "j"}, "--commit cannot .*--update"),
    ],
)
def test_an_unknown_or_incompatible_commit_method_is_refused(
    mode: str, options: dict[str, Any], message: str, tmp_path: Path
) -> None:
    with pytest.raises(UsageError, match=message):
        job_request(inventory(tmp_path, "", f'replication = "{mode}"'), ["/x/*"], **options)


@pytest.mark.parametrize(
    ("mode", "typed"),
    [("crdt", None), ("crdt", "delta"), ("single", "fcall"), ("single", "per-word")],
)
def test_a_compatible_commit_method_is_accepted(
    mode: str, typed: str | None, tmp_path: Path
) -> None:
    given = inventory(tmp_path, "", f'replication = "{mode}"')
    assert job_request(given, ["/x/*"], commit=typed).explicit.get("commit") == typed
