"""Make each `fab` option a search result of its own.

The reference lists the options in plain Markdown, so Sphinx does not know that they are options.
This extension gives each of them an anchor, and registers it as the `option` directive would.
"""

import re

from docutils import nodes  # type: ignore[import-untyped]
from sphinx.application import Sphinx

PAGE = "reference/commands"
COMMAND_HEADING = re.compile(r"fab ([\w-]+)")
OPTION = re.compile(r"--([\w-]+)")


def register_options(app: Sphinx, document: nodes.document) -> None:
    if app.env.docname != PAGE:
        return

    for section in document.findall(nodes.section):
        heading = COMMAND_HEADING.fullmatch(section[0].astext())
        if not heading:
            continue

        command = heading[1]
        for item in section.findall(nodes.list_item):
            if option := OPTION.search(item.astext()):
                anchor = f"cmdoption-{command}-{option[1]}"
                item["ids"].append(anchor)
                app.env.domains.standard_domain.add_program_option(command, option[0], PAGE, anchor)


def setup(app: Sphinx) -> None:
    app.connect("doctree-read", register_options)
