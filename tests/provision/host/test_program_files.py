"""Shipping a program's files to hosts, unpacking them, and running its `init` command."""

from __future__ import annotations

import io
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from provision.agent.programs import prepare, restore
from provision.host.operations import PreconditionError
from provision.host.programs.program_files import pack_files
from provision.inventory.command_lines import split


class Node:
    """A user's program. `source` is the inventory's folder, and `folder` is where it runs."""

    def __init__(self, root: Path) -> None:
        self.root, self.source, self.folder = root, root / "source", root / "folder"
        for path in (self.source, self.folder, root / "state"):
            path.mkdir()

    def ship(self, **files: str) -> None:
        for name, text in files.items():
            (self.source / name).write_text(text)
        (self.root / "files.tar").write_bytes(pack_files("node", [], ["."], self.source, "/data"))

    def start(self, init: str = "", code: int = 0) -> dict[str, str]:
        """Prepare the folder as the program's start script would, and return its files."""
        words = [self.root / "state", self.root / "files.tar", *["sh", "-c", init] * bool(init)]
        command = [sys.executable, "-I", prepare.__file__, *words]
        assert subprocess.run(command, cwd=self.folder, check=False).returncode == code
        return {path.name: path.read_text() for path in self.folder.iterdir()}

    def restore(self) -> None:
        restore.main(str(self.folder), str(self.root / "files.tar"))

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
    content = pack_files("node", split(line), files, node.source, "/data")
    return tarfile.open(fileobj=io.BytesIO(content)).getnames()


@pytest.mark.parametrize(
    "line",
    [
        "run --config=a.conf",
        "run /data/a.conf",
        "run --config=/data/a.conf,other",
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
    for target, reason in {".": "parent directories", "../../state": "points outside"}.items():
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


def test_an_edited_file_is_kept_until_a_new_version_is_shipped(node: Node) -> None:
    node.ship(a="1", b="1")
    assert node.start() == {"a": "1", "b": "1"}
    node.write(a="own", b="own")
    assert node.start() == {"a": "own", "b": "own"}
    node.ship(b="2")
    assert node.start() == {"a": "own", "b": "2"}
    node.empty()
    assert node.start() == {"a": "1", "b": "2"}


def test_a_program_keeps_its_data_if_the_record_of_its_files_is_lost(node: Node) -> None:
    node.ship(state="1", code="1")
    node.start()
    node.write(state="own")
    shutil.rmtree(node.root / "state")
    (node.root / "state").mkdir()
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
