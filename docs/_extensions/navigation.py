"""Build the site's sidebar from the links on the front page.

Sphinx normally needs `toctree` directives, which GitHub would show as code. Instead, each section
of the front page becomes a group in the sidebar, with the page that each list item starts with.
Sphinx warns about any page that is not listed.
"""

import re

from sphinx.application import Sphinx


def add_sidebar(app: Sphinx, page: str, source: list[str]) -> None:
    if page != app.config.root_doc:
        return
    for section in source[0].split("\n## ")[1:]:
        caption = section.partition("\n")[0]
        pages = re.findall(r"^- \[.*?\]\(([\w/-]+)\.md\)", section, re.MULTILINE)
        source[0] += "\n".join(
            ["\n```{toctree}", ":hidden:", f":caption: {caption}", *pages, "```"]
        )


def setup(app: Sphinx) -> None:
    app.connect("source-read", add_sidebar)
