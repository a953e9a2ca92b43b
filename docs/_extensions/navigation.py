"""Build the site's sidebar from the links on the front page.

Sphinx normally needs `toctree` directives, which GitHub would show as code. Instead, each of the
manual's four directories becomes a section of the sidebar, with its pages in the order in which the
front page's lists link to them. Sphinx warns about any page that is not listed.
"""

import re

from sphinx.application import Sphinx

PARTS = {
    "tutorials": "Tutorials",
    "how-to": "How-to guides",
    "explanation": "Explanation",
    "reference": "Reference",
}


def add_sidebar(app: Sphinx, page: str, source: list[str]) -> None:
    if page != app.config.root_doc:
        return
    for folder, caption in PARTS.items():
        section = source[0].partition(f"\n## {caption}\n")[2].partition("\n## ")[0]
        pages = re.findall(rf"\]\(({folder}/[\w-]+)\.md\)", section)
        source[0] += "\n".join(
            ["\n```{toctree}", ":hidden:", f":caption: {caption}", *pages, "```"]
        )


def setup(app: Sphinx) -> None:
    app.connect("source-read", add_sidebar)
