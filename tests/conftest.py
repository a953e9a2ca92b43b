"""Settings of all tests: which of them one process runs, signals, and random examples.

Signals are as in a person's shell, whoever has started us. What fails is printed at once.
"""

from __future__ import annotations

import os
import signal
from collections import Counter

import pytest

from provision import own_namespaces
from tests import random_examples

random_examples.configure()
# The machine is busy, so give replicas longer to respond. Every process and host inherits this.
os.environ.setdefault("FAULTLINE_TIMEOUT_SCALE", "2")

#: What takes longest comes first, so that it does not begin when all else has ended.
FIRST = (
    "tests/docs/test_guide",
    "tests/end_to_end",
    "tests/experiments",
    "tests/chaos",
    "tests/grader",
)


def pytest_configure() -> None:
    """A job in the background, or under nohup, inherits that Ctrl-C is ignored, and so would what
    tests start and interrupt. A handler of ours is not inherited: they get the default.

    A command that a test calls must not go on in a child, without root either: that would be a
    second pytest."""
    own_namespaces.enter_unless_root = lambda *_: None
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if not item.get_closest_marker("xdist_group"):  # else one process runs a file
            item.add_marker(pytest.mark.xdist_group(item.nodeid.partition("::")[0]))
        marks = {mark.name for mark in item.iter_markers()}
        if marks & {"cluster", "needs"} and "main" not in marks:
            item.add_marker(pytest.mark.slow)
    items.sort(key=lambda item: not item.nodeid.startswith(FIRST))


class Reasons:
    """Prints a failed test's reason at once: a run that is ended from outside has no summary."""

    def __init__(self, terminal: pytest.TerminalReporter) -> None:
        self._terminal = terminal

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not report.failed:
            return
        crash = getattr(report.longrepr, "reprcrash", None)
        lines = str(crash.message if crash else report.longrepr).strip().splitlines()
        reason = lines[0][:300] if lines else "no reason given"
        self._terminal.write_line(f"\n{report.nodeid} ({report.when}): {reason}")


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Say how many tests were skipped for each reason."""
    skipped = terminalreporter.stats.get("skipped", ())
    reasons = Counter(report.longrepr[2].removeprefix("Skipped: ") for report in skipped)
    for reason, number in reasons.most_common():
        terminalreporter.write_line(f"{number} skipped: {reason}")


def pytest_sessionstart(session: pytest.Session) -> None:
    # Where tests run in several processes, only the one that gathers their reports has a terminal.
    if terminal := session.config.pluginmanager.get_plugin("terminalreporter"):
        session.config.pluginmanager.register(Reasons(terminal))
