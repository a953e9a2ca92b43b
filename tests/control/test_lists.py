"""A list in Python counts whole, or is refused before anything runs."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

import faultline
from faultline.api import COMMANDS


@pytest.mark.parametrize(
    ("command", "options", "words"),
    [
        ("destroy", {"limit": ["h2", "h3"]}, ["--limit=h2,h3"]),
        ("partition", {"isolate": ("h2", "h3"), "port": [1, 2]}, ["--isolate=h2,h3", "--port=1,2"]),
        ("partition", {"groups": ["h1", "h2,h3"]}, ["--groups=h1|h2,h3"]),
        ("count", {"words": ["the", "of"], "word": []}, ["--words=the of"]),
        ("kill", {"host": ["h2"]}, ["--host=h2"]),
        ("start-job", {"input": [Path("a,b"), "c"]}, ["--input=a,b", "--input=c"]),
    ],
)
def test_every_item_counts(command: str, options: dict[str, Any], words: list[str]) -> None:
    assert list(COMMANDS[command].words(**options)) == [command, *words]


def test_a_list_that_would_mean_something_else_is_refused(tmp_path: Path) -> None:
    cluster = faultline.Cluster(tmp_path / "none.toml")
    with pytest.raises(faultline.Error, match="limit is an empty list"):
        cluster.destroy(limit=[], yes=True)
    with pytest.raises(faultline.Error, match="isolate is an empty list"):
        cluster.partition(isolate=iter(()))
    with pytest.raises(faultline.Error, match="input is an empty list"):
        cluster.start_job(input=[])
    with pytest.raises(faultline.Error, match="host takes one value, not 2"):
        cluster.kill(host=["h1", "h2"])
    with pytest.raises(faultline.Error, match="--limit is given twice"):
        cluster.run("destroy", "--limit", "h1", "--limit", "h2")
