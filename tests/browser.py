"""A real browser that has no network but loopback, for the pages that commands write."""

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

from tests.machine import skip
from tests.netns import CHECKOUT, TestCluster, poll

#: Of what Chromium might ask the network for by itself.
OFFLINE = (
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-first-run",
)


@pytest.fixture
def browser(tmp_path: Path) -> Iterator[webdriver.Chrome]:
    program, driver = shutil.which("chromium"), shutil.which("chromedriver")
    if not program or not driver:
        skip("needs the Debian packages chromium and chromium-driver")
    options = webdriver.ChromeOptions()
    options.binary_location = program
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    root = ["--no-sandbox"] if os.geteuid() == 0 else []
    for argument in ("--headless=new", f"--user-data-dir={tmp_path}/profile", *OFFLINE, *root):
        options.add_argument(argument)
    found = webdriver.Chrome(options, webdriver.ChromeService(driver))
    found.get("about:blank")
    found.get_log("browser")  # without a network, its start page complains
    yield found
    found.quit()


@contextmanager
def dashboard(cluster: TestCluster, folder: Path) -> Iterator[str]:
    """Yield what the command line of the browser that it opens has.

    Expect it to end quietly when it is asked to, though a page is open.
    """
    token, opened = folder / "token", folder / "opened"
    token.write_text("a+token/of some & length")
    command = cluster.command("dashboard", "--port", "0", "--open", "--token-file", str(token))
    # webbrowser replaces %s by the page, and waits for this program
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
    assert (process.returncode, errors) == (0, "")
