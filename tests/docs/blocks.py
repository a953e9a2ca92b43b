"""Find the shell commands in a Markdown page, and compare their output with what the page shows.

A command is either an indented block, or a line that starts with `$ ` in a fenced block. In the
second form, the lines that follow are the expected output. A tutorial can also ask the reader to
save a fenced block as a file.
"""

import re
from dataclasses import dataclass

NUMBER = re.compile(r"\d[\d,.]*( (?:B|kB|MB|GB|s|min \d+ s|min|h|d)\b)?")
SAVED_FILE = re.compile(
    r"Save\sthis\sas\s`([^`]+)`:\n\n```\w*\n(.*?)^```", re.DOTALL | re.MULTILINE
)


@dataclass
class Block:
    """A shell script, its location as PAGE:LINE, and the output that the page shows for it."""

    location: str
    script: str
    output: str = ""


def shell_blocks(page, text):
    """Yield the blocks in ``text``, from top to bottom."""
    block = None
    fenced = False
    for number, line in enumerate(text.splitlines(), 1):
        if line.startswith("```"):
            if block:
                yield block
            block = None
            fenced = not fenced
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
    if block:  # the page ends with a command
        yield block


def tutorial_steps(page, text):
    """Return the shell blocks, plus a block that writes each file after "Save this as `NAME`:"."""
    blocks = list(shell_blocks(page, text))
    for saved_file in SAVED_FILE.finditer(text):
        name, contents = saved_file.groups()
        line = text.count("\n", 0, saved_file.start()) + 1
        blocks.append(Block(f"{page}:{line}", f"cat >{name} <<'EOF'\n{contents}EOF\n"))
    return sorted(blocks, key=lambda block: int(block.location.rpartition(":")[2]))


def matches(printed, expected):
    """Return True if ``printed`` contains the output that a page shows.

    `...` matches any text, and a number matches any number. Line wrapping is ignored.
    """
    printed = " ".join(printed.split())
    position = 0
    for part in expected.split("..."):
        literals = NUMBER.split(" ".join(part.split()))[::2]
        pattern = re.compile(NUMBER.pattern.join(re.escape(text) for text in literals))
        match = pattern.search(printed, position)
        if not match:
            return False
        position = match.end()
    return True
