"""A temporary copy works like the original, never harms it, and leaves nothing behind."""

from __future__ import annotations

import pwd
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from glob import glob
from pathlib import Path
from typing import Any

import psutil
import pytest

from faultline.testing.cluster_copy import obstacle_to_copying, temporary_copy
from faultline.testing.reservation_lock import lock_path
from faultline_common.reporting.exit_codes import CommandError
from provision.agent.bootstrap import is_intact
from provision.clusters.named_inventory import open_inventory
from provision.inventory.renaming import renamed
from tests.runner.machine import require_root
from tests.support.netns import CHECKOUT, TestCluster, poll, unique_name, write_inventory

pytestmark = pytest.mark.cluster
SECONDS = 300
#: Prints the name of its copy, and keeps the copy until its input is closed. Like a client, its
#: forked child outlives it.
WORKER = """
import os, sys
from faultline.testing.cluster_copy import temporary_copy
from provision.clusters.named_inventory import open_inventory

with temporary_copy(open_inventory(sys.argv[1], reaches_hosts=False), start=False) as copy:
    if os.fork() == 0:
        sys.stdin.read()
        os._exit(0)
    print(copy.cluster.name, flush=True)
    sys.stdin.read()
"""
#: A step that reports the cluster's directory, and holds up provisioning.
ENDLESS_STEP = """
def steps(host):
    host.command("echo {host.path} >{file}; sleep 900".format(host=host, file=FILE), unless="false")
"""


def project(folder: Path, program: dict[str, Any], **settings: Any) -> TestCluster:
    require_root()
    cluster = {"name": unique_name(), "connection": "netns", "counting": False, "hosts": 1}
    programs = [{"name": "node", "command": "sleep 900"} | program]
    document = {"cluster": cluster | settings, "programs": programs}
    return write_inventory(folder / "inventory.toml", document)


@contextmanager
def worker(cluster: TestCluster) -> Iterator[subprocess.Popen[str]]:
    command = [sys.executable, "-c", WORKER, str(cluster.path)]
    pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, cwd=CHECKOUT, text=True, **pipes) as process:
        try:
            yield process
        except BaseException:
            process.kill()
            raise


def leftovers(name: str) -> list[str]:
    """Return whatever this machine still has of a cluster."""
    patterns = [
        f"{lock_path(name)}.*",
        f"/var/lib/faultline/{name}",
        f"/run/netns/fl-{name}-*",
        f"/sys/fs/cgroup/faultline/{name}",
        f"/sys/fs/cgroup/*/faultline/{name}",
    ]
    paths = [path for pattern in patterns for path in glob(pattern)]

    descriptions = [user.pw_name for user in pwd.getpwall()]
    descriptions += Path("/proc/mounts").read_text().splitlines()
    for process in psutil.process_iter(["cmdline"]):
        descriptions.append(" ".join(process.info["cmdline"] or ()))
    return paths + [description for description in descriptions if name in description]


def environment_of(name: str) -> Path:
    return Path("/var/lib/faultline", name, "h1/env").resolve()


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TestCluster]:
    cluster = project(tmp_path_factory.mktemp("original"), {})
    try:
        cluster.fab("provision")
        yield cluster
    finally:
        cluster.fab("destroy", "--yes")


def test_commands_reach_the_copy_and_an_exception_destroys_only_the_copy(original) -> None:
    programs = original.programs("h1")
    with pytest.raises(ZeroDivisionError), temporary_copy(original.inventory) as copy:  # noqa: PT012
        name = copy.cluster.name
        assert original.call("status")["cluster"] == name != original.name
        assert copy.hosts == original.inventory.hosts
        assert name in (environment_of(name) / "bin/supervisord").read_text()
        assert next(environment_of(name).glob("lib/*/*/wc/__init__.py")).stat().st_nlink == 1
        raise ZeroDivisionError

    assert not leftovers(name)
    assert original.programs("h1") == programs
    assert is_intact(str(environment_of(original.name)))


def test_a_step_that_writes_to_the_environment_cannot_damage_the_original(original) -> None:
    script = "echo >>$(ls env/lib/*/site-packages/wc/__init__.py)"
    steps = f"def steps(host): host.command({script!r}, unless='false')"
    original.path.with_name("damage.py").write_text(steps)
    edited = original.edited_copy(lambda file: file["cluster"].update(steps="damage.py:steps"))

    with temporary_copy(edited.inventory, start=False) as copy:
        assert not is_intact(str(environment_of(copy.cluster.name)))
    assert is_intact(str(environment_of(original.name)))


def test_a_copy_of_a_copy_gives_the_name_back(original) -> None:
    with renamed(original.name, unique_name()):  # as in a pytest-xdist worker
        outer = open_inventory(str(original.path))
        with temporary_copy(outer, start=False) as inner:
            assert inner.cluster.name not in (original.name, outer.cluster.name)
            assert original.call("restart", "--empty")["ready"]
        assert open_inventory(str(original.path)) == outer


def test_copies_start_at_once_and_are_destroyed_however_their_processes_end(original) -> None:
    signals = (signal.SIGINT, signal.SIGTERM, signal.SIGKILL)
    with ExitStack() as stack:
        workers = [stack.enter_context(worker(original)) for _ in signals]
        names = {process.stdout.readline().strip() for process in workers}
        assert len(names - {""}) == len(workers)

        for process, number in zip(workers, signals, strict=True):
            process.send_signal(number)
        poll(lambda: not any(map(leftovers, names)), SECONDS)


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_a_copy_is_destroyed_if_provisioning_is_interrupted(original, tmp_path, number) -> None:
    report = tmp_path / "folder"
    (tmp_path / "endless.py").write_text(f"FILE = {str(report)!r}{ENDLESS_STEP}")
    with worker(project(tmp_path, {}, steps="endless.py:steps")) as process:
        poll(lambda: report.exists() and report.read_text(), SECONDS)
        process.send_signal(number)
    name = Path(report.read_text()).parent.name
    poll(lambda: not leftovers(name), SECONDS)


def test_a_copy_that_cannot_be_provisioned_is_destroyed(original, tmp_path) -> None:
    (tmp_path / "fail.py").write_text(
        "def steps(host): host.command(f'echo {host.path}; false', unless='false')"
    )
    cluster = project(tmp_path, {}, steps="fail.py:steps")
    with (
        pytest.raises(CommandError, match="Could not provision a copy") as raised,
        temporary_copy(cluster.inventory),
    ):
        pass
    _, _, path = str(raised.value).partition("/var/lib/faultline/")
    name, _, _ = path.partition("/")
    assert not leftovers(name)


@pytest.mark.parametrize(
    ("program", "text", "reason"),
    [
        ({"templates": ["conf.j2"]}, "dir {{ data }}/db", ""),
        ({"templates": ["conf.j2"]}, "dir /srv/db", "conf uses the fixed path /srv/db"),
        ({"files": ["conf.j2"]}, "dir /tmp/db", "conf.j2 uses the fixed path /tmp/db"),
        ({"command": "node /data/db"}, "", "node uses the fixed path /data/db"),
    ],
)
def test_a_program_with_a_fixed_path_is_an_obstacle(tmp_path, program, text, reason) -> None:
    (tmp_path / "conf.j2").write_text(text)
    assert obstacle_to_copying(project(tmp_path, program).inventory) == reason


@pytest.mark.parametrize(
    ("path", "reason"), [("{host.path}/db", ""), ("/srv/db", "a step uses the fixed path /srv/db")]
)
def test_a_step_with_a_fixed_path_is_an_obstacle(tmp_path, path, reason) -> None:
    steps = f"def steps(host): host.command(f'mkdir {path}', unless='false')"
    (tmp_path / "deploy.py").write_text(steps)
    assert obstacle_to_copying(project(tmp_path, {}, steps="deploy.py:steps").inventory) == reason


def test_a_program_that_was_edited_after_provisioning_is_an_obstacle(original) -> None:
    assert not obstacle_to_copying(original.inventory)
    original.path.with_name("new.txt").touch()
    for change in ({"command": "sleep 90"}, {"files": ["new.txt"]}):
        edited = original.edited_copy(lambda file: file["programs"][0].update(change))  # noqa: B023
        assert obstacle_to_copying(edited.inventory) == "node has changed since it was provisioned"


def test_a_fault_with_a_fixed_path_is_an_obstacle(tmp_path) -> None:
    cluster = project(tmp_path, {})
    cluster.edit(lambda file: file.update(faults=[{"name": "flag", "inject": "touch /tmp/flag"}]))
    assert obstacle_to_copying(cluster.inventory) == "node uses the fixed path /tmp/flag"


def test_plain_processes_are_an_obstacle(tmp_path) -> None:
    cluster = project(tmp_path, {}, connection="loopback")
    assert "other addresses" in obstacle_to_copying(open_inventory(str(cluster.path)))
