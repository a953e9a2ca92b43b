"""A program's files: which are sent, when they are unpacked, and when `init` runs."""

from __future__ import annotations

import io
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from provision.agent.programs import prepare
from provision.host.actions import PreconditionError
from provision.host.programs.shipped import archive
from provision.inventory.command_lines import split


class Node:
    """`source` is the inventory's folder, `folder` the program's."""

    def __init__(self, root: Path) -> None:
        self.root, self.source, self.folder = root, root / "source", root / "folder"
        for path in (self.source, self.folder, root / "state"):
            path.mkdir()

    def ship(self, **files: str) -> None:
        for name, text in files.items():
            (self.source / name).write_text(text)
        (self.root / "files.tar").write_bytes(archive("node", [], ["."], self.source, "/data"))

    def start(self, init: str = "", code: int = 0) -> dict[str, str]:
        """Prepare the folder, and return its files."""
        words = [self.root / "state", self.root / "files.tar", *["sh", "-c", init] * bool(init)]
        command = [sys.executable, "-I", prepare.__file__, *words]
        assert subprocess.run(command, cwd=self.folder, check=False).returncode == code
        return {path.name: path.read_text() for path in self.folder.iterdir()}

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
    content = archive("node", split(line), files, node.source, "/data")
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
def test_a_file_that_a_command_names_is_sent(node: Node, line: str) -> None:
    node.ship(**{"a.conf": "", "conf": ""})
    assert sent(node, line) == ["a.conf"]


def test_a_linked_folder_is_sent_or_refused(node: Node) -> None:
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


def test_only_a_changed_file_is_replaced(node: Node) -> None:
    node.ship(a="1", b="1")
    assert node.start() == {"a": "1", "b": "1"}
    node.write(a="own", b="own")
    assert node.start() == {"a": "own", "b": "own"}
    node.ship(b="2")
    assert node.start() == {"a": "own", "b": "2"}
    node.empty()
    assert node.start() == {"a": "1", "b": "2"}


def test_a_folder_without_a_record_keeps_what_the_program_wrote(node: Node) -> None:
    """Given a folder into which an earlier version has unpacked the files by tar."""
    node.ship(state="1", code="1")
    subprocess.run(["tar", "-xf", node.root / "files.tar"], cwd=node.folder, check=True)
    node.write(state="own")
    node.ship(code="2")
    assert node.start("touch made") == {"state": "own", "code": "2"}


@pytest.mark.parametrize(("end", "code"), [("exit 3", 1), ("kill -9 $PPID", -9)])
def test_an_init_that_does_not_finish_leaves_nothing(node: Node, end: str, code: int) -> None:
    node.ship(a="1")
    node.start(f"echo half >> a; touch half; {end}", code)
    assert node.start("printf x >> made") == {"a": "1", "made": "x"}
    assert node.start("printf x >> made") == {"a": "1", "made": "x"}


def test_init_runs_once_for_each_empty_folder(node: Node) -> None:
    """Given an init that is added later, needs an empty folder, and leaves it empty."""
    node.ship()
    node.start()
    for runs in ("x", "xx"):
        for _ in range(2):
            node.start('test -z "$(ls -A)" && printf x >> ../runs')
        assert (node.root / "runs").read_text() == runs
        node.empty()
