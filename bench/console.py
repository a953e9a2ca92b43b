"""Command-line options, messages and exit codes shared by all benchmarks."""

from __future__ import annotations

import argparse
import signal
import sys
from collections.abc import Callable
from typing import NoReturn


def options(doc: str | None, example: str, runs: int) -> argparse.ArgumentParser:
    """Create an argument parser with the common --runs option."""
    parser = argparse.ArgumentParser(
        description=doc,
        epilog="exit codes: 0 success, 1 incorrect result, 2 usage error or failed benchmark\n"
        f"example: {example}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--runs", type=positive, default=runs, help=f"Number of runs per case (default: {runs})."
    )
    return parser


def positive(text: str) -> int:
    """Parse a command-line argument as a positive integer."""
    try:
        number = int(text)
    except ValueError:
        number = 0
    if number < 1:
        raise argparse.ArgumentTypeError(f"Expected a positive integer, got {text!r}.")
    return number


def say(text: str) -> None:
    """Print a message to standard error."""
    print(text, file=sys.stderr, flush=True)


class WrongResult(Exception):
    """A system under test returned an incorrect result."""


def run(measure: Callable[[], int]) -> NoReturn:
    """Run a benchmark and exit with its status, reporting errors without a traceback."""
    # Treat SIGTERM like Ctrl-C so that clusters are cleaned up.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        sys.exit(measure())
    except WrongResult as error:
        say(f"Incorrect result: {error}")
        sys.exit(1)
    except KeyboardInterrupt:
        sys.exit(130)
    except Exception as error:
        say(f"The benchmark failed with {type(error).__name__}: {error}")
        sys.exit(2)
