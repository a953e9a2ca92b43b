"""The guide and the page on jobs can be typed from top to bottom, and print what they say.

Typed is what they indent by four blanks, a block at a time in one shell, and what follows `$ ` in
its fenced blocks, whose next lines are the output: there `...` is anything, numbers are any
numbers, and `^C` is typed once the command has printed what stands before it. Everything must exit
with 0. The cluster, the text and the folders are this test's.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.netns import CHECKOUT, netns_cluster, poll

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(1500)]

#: In the order in which they are typed, on one cluster: the guide destroys it.
PAGES = ("jobs.md", "guide.md")
SECONDS = 600
NUMBER = re.compile(r"\d[\d,.]*( (?:B|kB|MB|GB|s|min|h|d)\b)?")


@dataclass
class Typed:
    """A block that is typed, at this place; None: its output is not told."""

    place: str
    script: str
    output: str | None = None


def typed(page: str, text: str) -> Iterator[Typed]:
    """Yield the blocks to type, in order."""
    block: Typed | None = None
    fenced = False
    for number, line in enumerate(text.splitlines(), 1):
        if line.startswith("```"):
            if block:
                yield block
            block, fenced = None, not fenced
        elif fenced and line.startswith("$ "):
            if block:
                yield block
            block = Typed(f"{page}:{number}", line.removeprefix("$ "), "")
        elif fenced and block:
            block.output = f"{block.output}{line}\n"
        elif not fenced and line.startswith("    "):
            block = block or Typed(f"{page}:{number}", "")
            block.script += line.removeprefix("    ") + "\n"
        elif not fenced and block:
            yield block
            block = None


def shows(printed: str, output: str) -> bool:
    """Whether what was printed is output of that kind, but for white space, as the guide folds long
    lines."""
    printed, at = " ".join(printed.split()), 0
    for part in output.split("..."):
        literal = NUMBER.split(" ".join(part.split()))[::2]
        pattern = re.compile(NUMBER.pattern.join(re.escape(text) for text in literal))
        found = pattern.search(printed, at)
        if not found:
            return False
        at = found.end()
    return True


def test_what_output_is_of_a_kind() -> None:
    shown = "job big: started\n...\ndone, 42 splits in 1.5 s (2 MB/s)\n"
    assert shows("job big: started\ndone, 7 splits in 9 min (31.0 kB/s)", shown)
    assert not shows("job big: started done, 7 parts in 9 min (31.0 kB/s)", shown)
    assert not shows("done, 7 splits in 9 min (31.0 kB/s) job big: started", shown)
    assert shows("h1: why", "h1: ...")


def run(block: Typed, folder: Path, environment: dict[str, str]) -> str:
    """What the block prints. The test fails unless it exits with 0."""
    before, interrupted, _ = (block.output or "").partition("^C\n")
    printed = folder / "printed"
    with printed.open("w") as out:
        shell = subprocess.Popen(
            ["bash", "-e", "-s"],
            cwd=CHECKOUT,
            env=environment,
            stdin=subprocess.PIPE,
            stdout=out,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )
        assert shell.stdin
        shell.stdin.write(block.script if not interrupted else f"exec {block.script}")
        shell.stdin.close()
        if interrupted:
            poll(lambda: shows(printed.read_text(), before), SECONDS)
            os.killpg(shell.pid, signal.SIGINT)
        code = shell.wait(SECONDS)
    text = printed.read_text()
    wanted = 130 if interrupted else 0
    assert code == wanted, f"{block.place}: exit code {code}\n{block.script}\n{text}"
    return text


def test_pages_are_typed_from_top_to_bottom(tmp_path: Path, public_folder: Path) -> None:
    corpus = public_folder / "kjv"
    corpus.mkdir()
    for number in range(4):  # 0.4 MB, with more than 1,000 different words
        lines = (f"the of word{(number + 1) * i % 9973} and the so on" for i in range(3_500))
        (corpus / f"{number}.txt").write_text("\n".join(lines))
    with netns_cluster(tmp_path) as cluster:
        own = {
            "/var/tmp/": f"{public_folder}/",  # before paths that begin so
            "/var/lib/faultline-corpora/kjv": str(corpus),
            "/var/lib/faultline/lab": f"/var/lib/faultline/{cluster.name}",
            "fl-lab": f"fl-{cluster.name}",
            "cluster lab": f"cluster {cluster.name}",
            "pause-worker --all --for 30": "pause-worker --all --for 10",
        }
        environment = os.environ | {
            "FAULTLINE_INVENTORY": str(cluster.path),
            "COLUMNS": "200",  # tables fold no names
        }
        environment["PATH"] = f"{CHECKOUT}/.venv/bin:{environment['PATH']}"
        blocks = [Typed("as quickstart does", "fab provision\n")]
        for page in PAGES:
            text = (CHECKOUT / "docs" / page).read_text()
            for name, path in own.items():
                text = text.replace(name, path)
            blocks += typed(page, text)
        assert len(blocks) > 30
        wrong = []
        for block in blocks:
            printed = run(block, tmp_path, environment)
            expected = (block.output or "").replace("^C\n", "")
            if not shows(printed, expected):
                where = f"{block.place}: {block.script}"
                wrong.append(f"{where}\nprints\n{printed}\nnot\n{expected}")
        assert not wrong, "\n".join(wrong)
        assert not list(public_folder.glob("words*"))
