"""The committed reference pages match the code, and the generator's Markdown means what it says."""

import subprocess
import sys

import pytest
from markdown_it import MarkdownIt

from docs._generator import markup
from tests.support.netns import CHECKOUT


def test_the_reference_pages_are_current():
    command = [sys.executable, "-m", "docs._generator", "--check"]
    done = subprocess.run(command, cwd=CHECKOUT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{done.stderr}\n{done.stdout}"


@pytest.mark.parametrize(
    ("text", "html"),
    [
        ("books/*.txt and more/*.txt", "books/*.txt and more/*.txt"),
        ("__init__, for_ or per_host", "__init__, for_ or per_host"),
        ("<host> or [old](new)", "&lt;host&gt; or [old](new)"),
        ("``a*b`` and --split-size", "<code>a*b</code> and <code>--split-size</code>"),
    ],
)
def test_only_code_is_formatted(text, html):
    assert MarkdownIt().renderInline(markup.inline(text)) == html


@pytest.mark.parametrize("marker", ["-", "+", "#", ">", "2."])
def test_wrapping_a_paragraph_does_not_start_another_block(marker):
    full_line = "a" * (markup.LINE_LENGTH - 2) + " b"
    blocks = MarkdownIt().parse(markup.paragraph(f"{full_line} {marker} c"))
    assert [block.type for block in blocks] == ["paragraph_open", "inline", "paragraph_close"]
