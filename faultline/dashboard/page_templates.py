"""Render the dashboard's HTML pages from their Jinja templates."""

from __future__ import annotations

from pathlib import Path

import jinja2

_TEMPLATES = jinja2.Environment(
    loader=jinja2.FileSystemLoader(Path(__file__).with_name("templates")),
    autoescape=True,
    undefined=jinja2.StrictUndefined,
    keep_trailing_newline=True,
)


def render(name: str, **values: str) -> str:
    """Return the page in templates/``name``, with the ``values`` escaped and filled in."""
    return _TEMPLATES.get_template(name).render(values)
