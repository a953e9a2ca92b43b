"""Shipping a program's files to hosts, repairing them, and running its `init` command."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from provision.agent.facts import InspectWorkFolder
from provision.agent.programs import prepare, restore
from provision.agent.programs.copied_files import MODE, Shipment
from provision.host.operations import PreconditionError
from provision.host.programs.program_files import Installation
from provision.host.programs.project_files import ProjectFiles
from tests.support.netns import write_inventory


class Node:
    """A user's program. `source` is the inventory's folder, and `folder` is where it runs."""

    def __init__(self, root: Path) -> None:
        self.root, self.source, self.folder = root, root / "source", root / "folder"
        self.state, self.inbox = root / "folder.state", root / "folder.inbox"
        for path in (self.source, self.folder, self.state, self.inbox):
            path.mkdir()
        self.files = {}

    def shipment(self, command: str, *files: str) -> Shipment:
        program = {"name": "node", "command": command, "files": list(files)}
        document = {"cluster": {"name": "lab", "hosts": 1}, "programs": [program]}
        inventory = write_inventory(self.source / "inventory.toml", document).inventory
        installation = Installation(inventory.programs[0], inventory, inventory.hosts[0])
        return installation.shipment(ProjectFiles(inventory))

    def ship(self, **files: str) -> None:
        for name, text in files.items():
            (self.source / name).write_text(text)
        self.files |= self.shipment("run", *files).files

    def start(self, init: str = "", code: int = 0, **repairs: bool) -> dict[str, str]:
        """Prepare the folder as at the program's start, and return its files."""
        shipment = Shipment(self.files, ["sh", "-c", init] if init else [])
        (self.root / "shipment").write_bytes(shipment.encode())
        if repairs:
            (self.inbox / prepare.REPAIR).write_text(json.dumps(repairs))

        words = [self.root / "shipment", f"home={self.folder}", "--", "sh", "-c", 'exec "$@"', "sh"]
        command = [sys.executable, "-I", prepare.__file__, *words]
        assert subprocess.run(command, check=False).returncode == code
        return {path.name: path.read_text() for path in self.folder.iterdir() if path.is_file()}

    def states(self) -> dict[str, str]:
        wanted = Shipment(self.files, []).versions
        request = InspectWorkFolder(user="root", work=str(self.folder), wanted=wanted, init=[])
        return request.run("").states

    def restore(self) -> None:
        restore.main(str(self.folder), str(self.inbox), str(self.root / "shipment"))

    def write(self, **files: str) -> None:
        for name, text in files.items():
            (self.folder / name).write_text(text)

    def empty(self) -> None:
        shutil.rmtree(self.folder)
        self.folder.mkdir()


@pytest.fixture
def node(tmp_path: Path) -> Node:
    return Node(tmp_path)


def sent(node: Node, line: str, *files: str) -> list[str]:
    return list(node.shipment(line, *files).files)


@pytest.mark.parametrize(
    "line",
    [
        "run --config=a.conf",
        "run {data}/a.conf",
        "run --config={data}/a.conf,other",
        "sh -c 'run<a.conf|cat'",
        """sh -c "sh -c 'run -c=$HOME/a.conf; :'" """,
        '''run "it's ./a.conf"''',
    ],
)
def test_a_file_is_shipped_if_the_command_mentions_it(node: Node, line: str) -> None:
    node.ship(**{"a.conf": "", "conf": ""})
    assert sent(node, line) == ["a.conf"]


def test_a_symlinked_folder_is_shipped_only_if_the_link_is_safe_to_follow(
    node: Node,
) -> None:
    (node.source / "lib").mkdir()
    (node.source / "common").mkdir()
    (node.source / "common/a").touch()
    link = node.source / "lib/more"
    link.symlink_to("../common")
    assert sent(node, "run", "lib") == ["lib", "lib/more", "lib/more/a"]
    for target, reason in {".": "parent directories", "../../folder": "points outside"}.items():
        link.unlink()
        link.symlink_to(target)
        with pytest.raises(PreconditionError, match=reason):
            sent(node, "run", "lib")


def test_shipping_fails_if_a_listed_file_is_missing(node: Node) -> None:
    with pytest.raises(PreconditionError, match=f"{node.source}/missing does not exist"):
        sent(node, "run", "missing")


def test_shipping_fails_if_a_listed_symlink_leads_outside_the_inventory_folder(
    node: Node,
) -> None:
    """Provisioning runs as root, so following the link could leak another user's private file."""
    (node.root / "secret").touch()
    (node.source / "link").symlink_to(node.root / "secret")
    with pytest.raises(PreconditionError, match="points outside"):
        sent(node, "run", "link")


@pytest.mark.parametrize(
    ("command", "name", "content", "expected"),
    [
        ("./start", "start", b"#!/bin/sh\r\nexec a\r\n", b"#!/bin/sh\nexec a\n"),
        ("run start", "start", b"\xef\xbb\xbf#!/bin/sh\nexec a\n", b"#!/bin/sh\nexec a\n"),
        ("sh start.sh", "start.sh", b"cd a\r\nexec b\r\n", b"cd a\nexec b\n"),
        ("{data}/server", "server", b"\x7fELF\r\n", b"\x7fELF\r\n"),
    ],
)
def test_a_script_or_binary_from_windows_can_run(node: Node, command, name, content, expected):
    (node.source / name).write_bytes(content)
    (node.source / "data.csv").write_bytes(b"a\r\n")
    files = node.shipment(command, "data.csv").files
    assert (files[name].content, files[name].version[MODE] & 0o100) == (expected, 0o100)
    assert (files["data.csv"].content, files["data.csv"].version[MODE] & 0o111) == (b"a\r\n", 0)


def test_a_file_that_the_program_has_changed_is_only_replaced_by_force(node: Node) -> None:
    node.ship(a="1", b="1", c="1")
    assert node.start() == {"a": "1", "b": "1", "c": "1"}
    node.write(a="own", b="own", d="own")
    node.ship(b="2", c="2", d="2")
    assert node.states() == {"a": "data", "b": "conflict", "c": "outdated", "d": "conflict"}
    assert node.start(code=1, b=False) == {"a": "own", "b": "own", "c": "1", "d": "own"}
    assert node.start(a=True, b=True, d=True) == {"a": "own", "b": "2", "c": "2", "d": "2"}
    assert [path.read_text() for path in node.inbox.glob("replaced/b.*")] == ["own"]
    node.empty()
    assert node.start() == {"a": "1", "b": "2", "c": "2", "d": "2"}


def test_drift_is_repaired_on_request_but_not_by_a_restart(node: Node) -> None:
    """A fault may have caused it on purpose."""
    node.ship(deleted="1", script="#!/bin/sh", exposed="1", private="1")
    complete = node.start()
    (node.folder / "deleted").unlink()
    for name, mode in {"script": 0o644, "exposed": 0o666, "private": 0o400}.items():
        (node.folder / name).chmod(mode)

    assert "deleted" not in node.start()
    assert node.states() == {"deleted": "missing", "script": "outdated", "exposed": "outdated"}
    assert node.start(**dict.fromkeys(node.states(), False)) == complete
    assert node.states() == {}


def test_data_is_recognized_even_if_it_keeps_a_copys_time_or_hides_a_directory(node: Node) -> None:
    (node.source / "lib").mkdir()
    node.files = node.shipment("run", "lib").files
    node.ship(**{"a": "1", "lib/b": "1"})
    node.start()
    node.write(new="own")
    shutil.copystat(node.folder / "a", node.folder / "new")
    (node.folder / "new").replace(node.folder / "a")
    shutil.rmtree(node.folder / "lib")
    node.write(lib="own")
    assert node.states() == {"a": "data", "lib": "data", "lib/b": "data"}
    assert node.start(**dict.fromkeys(node.states(), True)) == {"a": "own", "lib": "own"}


def test_a_program_keeps_its_data_if_the_record_of_its_files_is_lost(node: Node) -> None:
    node.ship(state="1", code="1")
    node.start()
    node.write(state="own")
    (node.state / prepare.RECORD).unlink()
    node.ship(code="2")
    assert node.start("touch made") == {"state": "own", "code": "2"}


@pytest.mark.parametrize(("end", "code"), [("exit 3", 1), ("kill -9 $PPID", -9)])
def test_an_unfinished_init_is_rolled_back_and_retried(node: Node, end: str, code: int) -> None:
    node.ship(a="1")
    node.start(f"echo half >> a; touch half; {end}", code)
    assert node.start("printf x >> made") == {"a": "1", "made": "x"}
    assert node.start("printf x >> made") == {"a": "1", "made": "x"}


def test_restoring_puts_back_missing_files_and_keeps_edited_ones(node: Node) -> None:
    node.ship(a="1", b="1")
    node.start()
    node.write(a="own")
    (node.folder / "b").unlink()
    node.restore()
    assert node.start() == {"a": "own", "b": "1"}


@pytest.mark.parametrize("new_data", [{}, {"joined": "x"}])
def test_init_runs_after_a_wipe_unless_the_heal_wrote_data(node: Node, new_data: dict) -> None:
    node.ship(a="1")
    node.start("touch made")
    node.empty()
    node.restore()
    node.write(**new_data)
    assert node.start("touch made") == {"a": "1"} | (new_data or {"made": ""})


def test_the_init_command_runs_again_only_after_the_folder_is_wiped(node: Node) -> None:
    """The init command is added after the first start. It creates no files in the folder."""
    node.ship()
    node.start()
    for runs in ("x", "xx"):
        for _ in range(2):
            node.start('test -z "$(ls -A)" && printf x >> ../runs')
        assert (node.root / "runs").read_text() == runs
        node.empty()
