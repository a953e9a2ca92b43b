"""The documentation mentions only paths, modules, links and commands that exist.

Paths and modules are recognized in inline code and code blocks, if they start with one of the
project's top-level directories. Bare names of source files are checked too.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

import fabfile

CHECKOUT = Path(__file__).resolve().parents[2]
DOCUMENTS = (
    CHECKOUT / "README.md",
    CHECKOUT / "CONTRIBUTING.md",
    *sorted((CHECKOUT / "docs").rglob("*.md")),
)
PACKAGES = sorted(path.parent.name for path in CHECKOUT.glob("*/__init__.py"))
#: The project's top-level directories.
FOLDERS = [*PACKAGES, "bench", "docs", "examples", "labs", "scripts", "supervisor"]
TASKS = set(fabfile.namespace.task_names)

PATH = re.compile(rf"(?<![\w./~-])(?:{'|'.join(FOLDERS)})/[\w./-]*")
MODULE = re.compile(rf"(?<![\w./-])(?:{'|'.join(PACKAGES)})(?:\.[a-z_][a-z0-9_]*)+(?![\w/(])")
SOURCE = re.compile(r"(?<![\w./-])[\w-]+\.(?:py|c|h|lua)\b")
SOURCES = {path.name for folder in FOLDERS for path in (CHECKOUT / folder).rglob("*.*")}
#: File names that appear in the documents as examples of a user's own code.
USER_FILES = {
    f"{name}.py"
    for name in ("fabfile", "fabric", "faultline", "wc", "random", "cleaning", "longest", "deploy")
}
COMMAND = re.compile(r"(?<![\w/.-])(?:\.venv/bin/)?fab ([a-z][a-z-]*)")
LINK = re.compile(r"\]\(([^)\s]+)\)")
#: File extensions. A dotted name that ends in one, such as `inventory.toml`, is not a module.
SUFFIXES = {"gz", "json", "toml", "log", "md", "py"}


def code(text: str) -> Iterator[str]:
    """Yield each piece of inline code, and each line of a fenced or indented code block."""
    fences = re.split(r"^```.*$", text, flags=re.MULTILINE)
    yield from "".join(fences[1::2]).splitlines()
    prose = "\n".join(fences[::2])
    yield from re.findall(r"^ {4}(.*)$", prose, flags=re.MULTILINE)
    yield from re.findall(r"`([^`]+)`", re.sub(r"^ {4}.*$", "", prose, flags=re.MULTILINE))


def is_module(name: str) -> bool:
    """Return True if a dotted name starts with one of the project's modules or packages."""
    parts = name.split(".")
    path = CHECKOUT.joinpath(*parts[:2])
    if parts[-1] in SUFFIXES:
        return True
    while parts[2:] and (path / parts[2]).is_dir():
        path /= parts.pop(2)
    return path.is_dir() or path.with_suffix(".py").exists()


def unknown_names(line: str) -> list[str]:
    """Return the paths, modules, source files and commands in a line of code that do not exist."""
    paths = [path.rstrip(".") for path in PATH.findall(line) if "NAME" not in path]
    unknown = [path for path in paths if not (CHECKOUT / path).exists()]
    unknown += [name for name in MODULE.findall(line) if not is_module(name)]
    unknown += [name for name in SOURCE.findall(line) if name not in SOURCES | USER_FILES]
    unknown += [f"fab {name}" for name in COMMAND.findall(line) if name not in TASKS | {"help"}]
    return unknown


def broken_links(text: str, document: Path) -> Iterator[str]:
    """Yield the links to files or headings that do not exist."""
    for target in LINK.findall(text):
        if ":" in target:  # another website
            continue

        path, _, anchor = target.partition("#")
        file = document.parent / path if path else document
        if not file.exists():
            yield target
        elif anchor and anchor not in anchors(file):
            yield f"#{anchor} in {target}"


def missing(text: str, document: Path) -> list[str]:
    """Return the broken references in ``text``."""
    names = [name for line in code(text) for name in unknown_names(line)]
    return [*names, *broken_links(text, document)]


@cache
def anchors(document: Path) -> set[str]:
    """Return the link anchors that GitHub generates for a page's headings."""
    headings = re.findall(r"^#+ (.*)$", document.read_text(), flags=re.MULTILINE)
    slugs = [re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings]

    known = set(slugs)
    for slug, count in Counter(slugs).items():  # repeated headings are numbered
        known.update(f"{slug}-{number}" for number in range(1, count))
    return known


@pytest.mark.parametrize("document", DOCUMENTS, ids=lambda p: str(p.relative_to(CHECKOUT)))
def test_a_document_has_no_broken_references(document: Path) -> None:
    assert missing(document.read_text(), document) == []


def test_the_reference_check_reports_only_broken_references() -> None:
    text = """
Read [this](docs/nowhere.md), [that](docs/index.md#nothing), [here](docs/index.md#reference),
`wc/host/config.py`, `wc/kernel/`, `wc.host.config`, `wc.config`,
`faultline.cluster.jobs.submission.submit_job.submit`, `etc/wc.json`, `fab status`,
`schema.lua`, `nothing.h`.

    fab no-such-task --all
"""
    assert missing(text, CHECKOUT / "README.md") == [
        "fab no-such-task",
        "wc/kernel/",
        "wc.config",
        "nothing.h",
        "docs/nowhere.md",
        "#nothing in docs/index.md#nothing",
    ]


def test_messages_and_comments_refer_to_pages_that_exist() -> None:
    sources = [
        path for name in PACKAGES if name != "tests" for path in CHECKOUT.glob(f"{name}/**/*")
    ]
    sources = [path for path in sources if path.suffix in (".py", ".h", ".lua")]
    sources += [path for path in CHECKOUT.glob("scripts/**/*") if path.suffix in ("", ".sh")]
    text = "".join(path.read_text() for path in sources if path.is_file())
    pages = set(re.findall(r"\bdocs/[\w/-]+\.md", text))
    assert pages
    assert {page for page in pages if not (CHECKOUT / page).exists()} == set()


def test_the_architecture_page_describes_every_package() -> None:
    text = (CHECKOUT / "docs/explanation/architecture.md").read_text()
    assert [name for name in PACKAGES if f"`{name}/" not in text] == []


def test_the_glossary_defines_each_term_once() -> None:
    lines = (CHECKOUT / "docs/reference/glossary.md").read_text().splitlines()
    cells = [line.split("|")[1].strip() for line in lines if line.startswith("| ")]
    terms = [term for cell in cells for term in cell.split(", ") if term not in ("term", "---")]
    assert len(terms) > 50
    assert len(terms) == len(set(terms))
