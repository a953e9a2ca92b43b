"""Rewrite the generated regions of the reference pages, or check that they are current."""

import argparse
import difflib
import re
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

from . import (
    api_reference,
    command_reference,
    inventory_reference,
    program_reference,
    result_reference,
)

REFERENCE = Path(__file__).resolve().parents[1] / "reference"
START = "<!-- generate:"
END = "<!-- end generated -->"
#: A region's first comment, and its contents up to and including the last comment.
REGION = re.compile(rf"(?ms)^(?P<start>{START} (?P<call>[^>]+) -->)\n.*?^{END}$")

#: The function for each name that a region's first comment can start with.
GENERATORS: dict[str, Callable[..., Iterator[str]]] = {
    "api": api_reference.describe_class,
    "command_index": command_reference.list_commands,
    "command_methods": api_reference.describe_command_methods,
    "commands": command_reference.describe_commands,
    "common_options": command_reference.describe_common_options,
    "docstring": program_reference.show_docstring,
    "host_commands": program_reference.describe_host_commands,
    "parser": program_reference.describe_program,
    "result_types": result_reference.describe_result_types,
    "script_help": program_reference.show_script_help,
    "settings": inventory_reference.describe_table,
}


def generate_region(region: re.Match[str]) -> str:
    name, *arguments = region["call"].split()
    blocks = GENERATORS[name](*arguments)
    return "\n\n".join([region["start"], *blocks, END])


def generate_page(page: Path) -> str:
    """Return the text of a page with its regions brought up to date."""
    text = page.read_text(encoding="utf-8")
    if text.count(START) != text.count(END):  # a region would swallow the text up to the next one
        sys.exit(f"{page} has an unclosed region. End each one with `{END}`.")

    return REGION.sub(generate_region, text)


def print_difference(page: Path, committed: str, generated: str) -> None:
    lines = difflib.unified_diff(
        committed.splitlines(keepends=True),
        generated.splitlines(keepends=True),
        fromfile=page.name,
        tofile=f"{page.name} (generated)",
    )
    sys.stdout.writelines(lines)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="Fail instead of changing a page.")
    options = parser.parse_args()

    stale_pages = []
    for page in sorted(REFERENCE.glob("*.md")):
        committed = page.read_text(encoding="utf-8")
        generated = generate_page(page)
        if generated == committed:
            continue

        if options.check:
            print_difference(page, committed, generated)
            stale_pages.append(page.name)
        else:
            page.write_text(generated, encoding="utf-8")
            print(f"Updated docs/reference/{page.name}.")

    if stale_pages:
        sys.exit(
            f"These reference pages are out of date: {', '.join(stale_pages)}."
            " Run `scripts/docs --generate`, and commit the result."
        )


if __name__ == "__main__":
    main()
