"""Redirect an app's output, because standard output is reserved for JSON results."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager

STDIN, STDOUT, STDERR = 0, 1, 2


@contextmanager
def redirected(target: int, *descriptors: int) -> Iterator[None]:
    """Temporarily redirect file descriptors to ``target``. New subprocesses inherit the change."""
    _flush()
    saved = {descriptor: os.dup(descriptor) for descriptor in descriptors}
    try:
        for descriptor in descriptors:
            os.dup2(target, descriptor)
        yield
    finally:
        _flush()
        for descriptor, copy in saved.items():
            os.dup2(copy, descriptor)
            os.close(copy)


@contextmanager
def discard_output() -> Iterator[None]:
    """Discard an app's output, and give it no input, so that it cannot wait at a hidden prompt."""
    with open(os.devnull, "r+") as null, redirected(null.fileno(), STDIN, STDOUT, STDERR):
        yield


def _flush() -> None:
    sys.stdout.flush()
    sys.stderr.flush()
