"""Settings for all tests: grouping and order, timeouts, random examples and reporting."""

from __future__ import annotations

import fcntl
import gc
import os
import re
import signal
from collections import Counter
from collections.abc import Generator
from contextlib import suppress
from pathlib import Path

import pytest

from provision import own_namespaces
from tests.runner import machine, random_examples, result_checks

random_examples.configure()
# Give replicas longer to respond on a busy machine. All processes and hosts inherit the variable.
os.environ.setdefault("FAULTLINE_TIMEOUT_SCALE", "2")

Report = pytest.TestReport | pytest.CollectReport

#: Path prefixes of the slowest tests. They run first, so that the pytest processes all finish at
#: about the same time.
FIRST = (
    "tests/testing/chaos/test_planted",
    "tests/docs/test_guide",
    "tests/end_to_end",
    "tests/course/experiments",
    "tests/cluster/faults",
    "tests/course/grader",
    "tests/provision",
    "tests/testing",
    "tests/wc/backends",
    "tests/wc/counts",
    "tests/wc/inputs",
    "tests/wc/mapreduce",
    "tests/wc/stepping",
    "tests/wc/stream",
    "tests/wc/text",
    "tests/wc/verify",
)
#: The groups that share clusters across the end-to-end tests. An idle cluster uses CPU time until
#: its pytest process leaves the package, so these groups run after the package's other tests.
SHARING = ("three hosts", "one host")
#: The mark expressions that scripts/test uses to leave out the slow tests.
WITHOUT_SLOW_TESTS = ("not slow", "not cluster and not needs")
#: The statement that marks all of a module's tests as slow.
SLOW_MODULE = re.compile(rb"^pytestmark = \[?\s*pytest\.mark\.(cluster|needs)\b", re.MULTILINE)


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "large: runs in scripts/test --nightly instead of in CI")
    config.pluginmanager.register(result_checks)
    # Without root, a command forks to enter a user namespace. Turn that off, because a command
    # that runs in the test's process would fork pytest itself.
    own_namespaces.enter_unless_root = lambda *_: None
    # If pytest runs in the background, both it and its child processes ignore SIGINT.
    # Installing a handler restores their default behavior, so that tests can interrupt them.
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Exempt the imported modules from garbage collection, because they are never freed."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(20_000)  # as in `fab`; few of the tests' objects form cycles
        gc.enable()


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Save every pytest process from importing the modules whose tests would all be deselected."""
    if config.option.markexpr not in WITHOUT_SLOW_TESTS or not collection_path.match("test_*.py"):
        return None
    source = collection_path.read_bytes()
    if SLOW_MODULE.search(source) and b"mark.main" not in source:
        return True
    return None  # False would overrule options such as --ignore


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if not item.get_closest_marker("xdist_group"):  # run a file's tests in one process
            item.add_marker(pytest.mark.xdist_group(item.nodeid.partition("::")[0]))
        marks = {mark.name for mark in item.iter_markers()}
        if marks & {"cluster", "needs"} and "main" not in marks:
            item.add_marker(pytest.mark.slow)
    items.sort(key=_position)


def _position(item: pytest.Item) -> tuple[bool, list[str], bool]:
    group = item.get_closest_marker("xdist_group").args[0]
    return not item.nodeid.startswith(FIRST), item.nodeid.split("/")[:2], group in SHARING


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.get_closest_marker("large") and os.environ.get("FAULTLINE_LARGE") != "1":
        machine.skip_deliberately("large test (run `scripts/test --nightly`)")


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Generator[None, Report, Report]:
    """If FAULTLINE_SKIP=no, turn every skip that is not deliberate into a failure."""
    report = yield
    if os.environ.get("FAULTLINE_SKIP") != "no" or hasattr(report, "wasxfail"):
        return report
    if report.skipped and _reason(report) not in machine.DELIBERATE_REASONS:
        report.outcome = "failed"
        report.longrepr = f"FAULTLINE_SKIP=no forbids this skip: {_reason(report)}"
    return report


pytest_make_collect_report = pytest_runtest_makereport  # for skips of a whole module


def _reason(skipped: Report) -> str:
    return skipped.longrepr[2].removeprefix("Skipped: ")


class FailureReporter:
    """A plugin that prints each failure immediately, in case pytest is killed before the end."""

    def __init__(self, terminal: pytest.TerminalReporter) -> None:
        self._terminal = terminal

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not report.failed:
            return
        crash = getattr(report.longrepr, "reprcrash", None)
        lines = str(crash.message if crash else report.longrepr).strip().splitlines()
        reason = lines[0][:300] if lines else "no reason given"
        place = f" at {crash.path}:{crash.lineno}" if crash else ""
        self._terminal.write_line(f"\n{report.nodeid} ({report.when}){place}: {reason}")


class CollectInTurns:
    """A plugin that lets only one pytest process at a time import each test module.

    The first process saves the bytecode of the module and its dependencies, and the others load
    it. Otherwise, they would all compile the same files at the same time.
    """

    @pytest.hookimpl(wrapper=True)
    def pytest_make_collect_report(
        self, collector: pytest.Collector
    ) -> Generator[None, Report, Report]:
        if not isinstance(collector, pytest.Module | pytest.Package):
            return (yield)
        descriptor = os.open(collector.path, os.O_RDONLY)
        try:
            with suppress(OSError):  # NFS cannot lock a file that is open for reading
                fcntl.flock(descriptor, fcntl.LOCK_EX)
            return (yield)
        finally:
            os.close(descriptor)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Say how many tests were skipped for each reason."""
    skipped = terminalreporter.stats.get("skipped", ())
    for reason, number in Counter(map(_reason, skipped)).most_common():
        terminalreporter.write_line(f"{number} skipped: {reason}")


def pytest_sessionstart(session: pytest.Session) -> None:
    if session.config.option.markexpr in WITHOUT_SLOW_TESTS:  # scripts/test precompiles other runs
        session.config.pluginmanager.register(CollectInTurns())
    # With pytest-xdist, only the main process has a terminal.
    if terminal := session.config.pluginmanager.get_plugin("terminalreporter"):
        session.config.pluginmanager.register(FailureReporter(terminal))
