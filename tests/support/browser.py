"""A real browser, limited to 127.0.0.1, for testing the pages that commands produce."""

from __future__ import annotations

import os
import shlex
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from selenium import webdriver

from tests.runner.machine import skip
from tests.support.netns import CHECKOUT, TestCluster, poll

#: Options that stop Chromium from using the network in the background.
OFFLINE = (
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-first-run",
)
#: Options that make Chromium start faster by turning off features that the tests do not use.
MINIMAL = (
    "--disable-gpu",
    "--disable-software-rasterizer",
    "--disable-extensions",
    "--disable-features=WebUIOmniboxPopup,WebUIOmniboxAimPopup,PreloadTopChromeWebUI,InitialWebUI,"
    "SpareRendererForSitePerProcess",
    # The pages are too short-lived to benefit from the optimizing JavaScript compilers.
    "--js-flags=--no-turbofan --no-maglev --single-threaded",
)
_BROWSER: pytest.StashKey[webdriver.Chrome] = pytest.StashKey()


def start_browser() -> webdriver.Chrome:
    program, driver = shutil.which("chromium"), shutil.which("chromedriver")
    if not program or not driver:
        skip("needs the Debian packages chromium and chromium-driver")
    options = webdriver.ChromeOptions()
    options.binary_location = program
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    root = ["--no-sandbox"] if os.geteuid() == 0 else []
    for argument in ("--headless=new", *OFFLINE, *MINIMAL, *root):
        options.add_argument(argument)
    return webdriver.Chrome(options, webdriver.ChromeService(driver))


def resize(chrome: webdriver.Chrome, width: int, height: int) -> None:
    """Set the size of the visible part of the page, in pixels, and hide its scroll bars."""
    size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
    chrome.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)
    chrome.execute_cdp_cmd("Emulation.setScrollbarsHidden", {"hidden": True})


@pytest.fixture
def browser(pytestconfig: pytest.Config) -> Iterator[webdriver.Chrome]:
    """A browser with a blank page and an empty log, shared by all tests in this process."""
    # Keep the browser in pytest's stash. A session-scoped fixture would start a separate browser
    # for each module that imports the fixture.
    if _BROWSER not in pytestconfig.stash:
        pytestconfig.stash[_BROWSER] = start_browser()
        pytestconfig.add_cleanup(pytestconfig.stash[_BROWSER].quit)
    chrome = pytestconfig.stash[_BROWSER]
    chrome.get_log("browser")  # reading the log clears it
    yield chrome
    chrome.get("about:blank")
    chrome.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})


@contextmanager
def dashboard(cluster: TestCluster, folder: Path) -> Iterator[str]:
    """Run `fab dashboard --open`, and yield the URL that it passes to the user's browser.

    Afterwards, check that Ctrl-C stops the dashboard cleanly, even while its page is open.
    """
    token, opened = folder / "token", folder / "opened"
    token.write_text("a+token/of some & length")
    token.chmod(0o600)
    command = cluster.command("dashboard", "--port", "0", "--open", "--token-file", str(token))
    # A stand-in for the user's browser. The webbrowser module replaces %s with the URL.
    viewer = shlex.join(["sh", "-c", f'echo "$0" > {opened}.new; mv {opened}.new {opened}'])
    with subprocess.Popen(
        command,
        cwd=CHECKOUT,
        env=os.environ | {"BROWSER": f"{viewer} %s"},
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        try:
            poll(opened.exists)
            yield opened.read_text().strip()
        finally:
            process.send_signal(signal.SIGINT)
            _, errors = process.communicate(timeout=60)
    assert (process.returncode, errors) == (0, ""), errors
