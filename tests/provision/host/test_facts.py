"""Gathering the facts about a host."""

import hashlib
from pathlib import Path

import psutil

from provision.agent import facts as on_host
from provision.agent.facts import PathFact
from provision.host import facts


def test_versions_and_product_names_are_parsed() -> None:
    assert facts.version("Redis server v=7.0.15 sha=00000000:0 malloc=jemalloc") == (7, 0, 15)
    assert facts.version("Python 3.11.2") == (3, 11, 2)
    assert facts.version("") == ()
    assert facts.product("Redis server v=7.0.15 sha=00000000:0") == "Redis 7.0"
    assert facts.product("Server v=7.2.5 sha=00000000:0") == "Valkey 7.2"


def test_a_link_into_the_disk_stands_for_its_target(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("text")
    (tmp_path / "file").chmod(0o640)
    (tmp_path / "disk/jobs").mkdir(0o700, parents=True)
    for name, target in {"jobs": "disk/jobs", "redis": "disk/redis", "env": "file"}.items():
        (tmp_path / name).symlink_to(target)

    paths = [str(tmp_path / name) for name in ("file", "jobs", "redis", "env", "missing")]
    digest = hashlib.sha256(b"text").hexdigest()
    assert on_host.path_facts(paths, one_user=True) == {
        f"{tmp_path}/file": PathFact("file", "640", "root", "root", sha256=digest),
        f"{tmp_path}/jobs": PathFact("directory", "700", "root", "root"),
        f"{tmp_path}/env": PathFact("link", "777", "root", "root", target="file"),
    }


def test_the_redis_function_library_status_is_parsed() -> None:
    assert facts.library('{"ping": true}').responds
    assert facts.library("Traceback") == facts.library("[]") == facts.LibraryFact()


def test_the_reported_memory_is_capped_by_cgroup_limits(tmp_path: Path, monkeypatch) -> None:
    limit = tmp_path / "memory.max"
    monkeypatch.setattr(on_host, "MEMORY_LIMITS", [limit, tmp_path / "missing"])
    limit.write_text("max\n")
    assert on_host.memory() == psutil.virtual_memory().total
    limit.write_text("4000\n")
    assert on_host.memory() == 4000
