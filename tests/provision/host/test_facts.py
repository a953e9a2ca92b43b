"""Parsing the output of the commands that gather facts about a host."""

from __future__ import annotations

import subprocess

import psutil

from provision.host import facts
from provision.host.facts import MEMORY, PathFact, UserFact

DIGEST = "ab" * 32


def test_versions_and_product_names_are_parsed() -> None:
    assert facts.version("Redis server v=7.0.15 sha=00000000:0 malloc=jemalloc") == (7, 0, 15)
    assert facts.version("Python 3.11.2") == (3, 11, 2)
    assert facts.version("") == ()
    assert facts.product("Redis server v=7.0.15 sha=00000000:0") == "Redis 7.0"
    assert facts.product("Server v=7.2.5 sha=00000000:0") == "Valkey 7.2"


def test_path_metadata_is_combined_with_checksums() -> None:
    text = f"/a|f|640|root|fl|\n/b|d|755|root|root|\n/c|l|777|root|root|/a\n{DIGEST}  /a\n"
    assert facts.paths(text) == {
        "/a": PathFact("file", "640", "root", "fl", sha256=DIGEST),
        "/b": PathFact("directory", "755", "root", "root"),
        "/c": PathFact("link", "777", "root", "root", target="/a"),
    }


def test_unix_users_and_the_redis_function_library_status_are_parsed() -> None:
    assert facts.users("fl-a|fl-a|999|faultline cluster a\n") == {
        "fl-a": UserFact("fl-a", "faultline cluster a", "999")
    }
    assert facts.json_object('{"ping": true}') == {"ping": True}
    assert facts.json_object("Traceback") == {}
    assert facts.json_object("[]") == {}


def test_the_reported_memory_is_capped_by_cgroup_limits() -> None:
    assert facts.smallest_number("8000000000\nmax\n4000000000\n") == 4_000_000_000
    assert facts.smallest_number("") == 0
    here = subprocess.run(["sh", "-c", MEMORY], capture_output=True, text=True, check=False)
    assert 0 < facts.smallest_number(here.stdout) <= psutil.virtual_memory().total
