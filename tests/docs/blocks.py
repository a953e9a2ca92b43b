"""Find the shell commands in a Markdown page, and compare their output with what the page shows.

A command is either an indented block, or a line that starts with `$ ` in a fenced block. In the
second form, the lines that follow are the expected output.
"""

import re
from dataclasses import dataclass

NUMBER = re.compile(r"\d[\d,.]*( (?:B|kB|MB|GB|s|min|h|d)\b)?")


@dataclass
class Block:
    """A shell script, its location as PAGE:LINE, and the output that the page shows for it."""

    location: str
    script: str
    output: str = ""


def shell_blocks(page, text):
    """Yield the blocks in ``text``, from top to bottom."""
    block, fenced = None, False
    for number, line in enumerate(text.splitlines(), 1):
        if line.startswith("```"):
            if block:
                yield block
            block, fenced = None, not fenced
        elif fenced and line.startswith("$ "):
            if block:
                yield block
            block = Block(f"{page}:{number}", line.removeprefix("$ "))
        elif fenced and block:
            block.output += f"{line}\n"
        elif not fenced and line.startswith("    "):
            block = block or Block(f"{page}:{number}", "")
            block.script += line.removeprefix("    ") + "\n"
        elif not fenced and block:
            yield block
            block = None


def matches(printed, expected):
    """Return True if ``printed`` contains the output that a page shows.

    `...` matches any text, and a number matches any number. Line wrapping is ignored.
    """
    printed, position = " ".join(printed.split()), 0
    for part in expected.split("..."):
        literals = NUMBER.split(" ".join(part.split()))[::2]
        pattern = re.compile(NUMBER.pattern.join(re.escape(text) for text in literals))
        if not (found := pattern.search(printed, position)):
            return False
        position = found.end()
    return True
