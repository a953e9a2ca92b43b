"""The manual builds without warnings, its reference is complete, and its search works."""

import html
import re
import subprocess
import sys
from pathlib import Path
from urllib.parse import quote

import pytest

from faultline.all_commands import COMMANDS
from faultline.cluster.commands.option_types import flag
from tests.support.browser import browser, resize  # noqa: F401 - a fixture
from tests.support.netns import CHECKOUT, poll


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("site")
    command = [sys.executable, "-m", "sphinx", "--fail-on-warning", "--quiet", "docs", folder]
    done = subprocess.run(command, cwd=CHECKOUT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return folder


def text_of(page: Path) -> str:
    return " ".join(html.unescape(re.sub(r"<[^>]+>", "", page.read_text())).split())


def test_the_sidebar_has_the_same_groups_as_the_front_page(site):
    groups = re.findall(r'class="caption-text">(.*?)<', (site / "how-to/labs.html").read_text())
    assert "For engineers" in groups
    assert groups == re.findall(r"(?m)^## (.*)", (CHECKOUT / "docs/index.md").read_text())


def test_the_reference_has_an_anchor_for_every_command_and_option(site):
    page = (site / "reference/commands.html").read_text()
    for name, command in COMMANDS.items():
        assert f'id="fab-{name}"' in page
        for option in command.parameters.values():
            assert f'id="cmdoption-{name}-{flag(option).removeprefix("--")}"' in page


@pytest.mark.parametrize(
    ("page", "entry"),
    [
        ("commands", "fab start-job --input '/data/books/**/*.txt'"),
        ("inventory", "must be an integer between 1 and 3600. The default is 5."),
        ("inventory", 'The default is "80MiB".'),
        ("inventory", "programs.command"),
        ("python", "Cluster.partition("),
        ("python", "judge_availability("),
        ("results", "attached (bool): True if the job already existed."),
        ("wc", "--limit LIMIT: Number of words, or 0 for all"),
    ],
)
def test_the_reference_shows_what_the_code_declares(site, page, entry):
    assert entry in text_of(site / f"reference/{page}.html")


@pytest.mark.needs("chromium", "chromium-driver")
@pytest.mark.parametrize(
    ("query", "target"),
    [
        ("write-quorum", "commands.html#cmdoption-start-job-write-quorum"),
        ("punctuation klingon", "inputs.html"),  # no page has the second word
        ("partition network between two nodes", "faults.html#partition-the-network"),
    ],
)
def test_the_search_finds_options_pages_and_sections(site, browser, query, target):  # noqa: F811
    browser.get(f"{site.as_uri()}/search.html?q={quote(query)}")
    poll(lambda: browser.find_elements("css selector", f"ul.search a[href$='{target}']"))


@pytest.mark.needs("chromium", "chromium-driver")
def test_no_page_is_wider_than_a_phone(site, browser):  # noqa: F811
    resize(browser, 360, 740)
    for page in [site / "index.html", *site.glob("*/*.html")]:
        browser.get(page.as_uri())
        assert browser.execute_script("return document.documentElement.scrollWidth") <= 360, page
