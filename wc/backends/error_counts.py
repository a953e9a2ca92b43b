"""Counts of failed calls to each replica, by kind: each process counts, and its host adds up.

A kind is the code at the beginning of the server's error (OOM, READONLY, LOADING), `protocol` for a
malformed reply, or `no answer`. An open circuit breaker sends no calls, so one error can stand for
a longer outage. Each long-running process has a file below the jobs folder; its counts continue
after a restart.
"""

from __future__ import annotations

import json
import re
import threading
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import redis

from wc.core.files import atomic_file

#: {replica: {kind: {"count", "text": last error, "at": its time, seconds since the epoch}}}
Counts = dict[str, dict[str, dict[str, Any]]]

FOLDER = ".errors"
_CODE = re.compile(r"[A-Z]{2,}\b")


def kind_of(error: Exception, text: str) -> str:
    """Return the kind of an error with the message ``text``."""
    if isinstance(error, redis.InvalidResponse):
        return "protocol"
    if code := _CODE.match(text):
        return code[0]
    if isinstance(error, redis.ConnectionError | redis.TimeoutError | OSError):
        return "no answer"
    return "ERR"


class ErrorCounts:
    """One process's errors with one replica. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._kinds: dict[str, dict[str, Any]] = {}

    def add(self, error: Exception, text: str) -> None:
        kind = kind_of(error, text)
        with self._lock:
            count = self._kinds[kind]["count"] if kind in self._kinds else 0
            self._kinds[kind] = {"count": count + 1, "text": text, "at": time.time()}

    def kinds(self) -> dict[str, dict[str, Any]]:
        with self._lock:
            return dict(self._kinds)


class ErrorFile:
    """The file of one process, for ``read``: the counts before its start, plus the new ones."""

    def __init__(self, jobs: Path, process: str) -> None:
        self._path = jobs / FOLDER / process
        self._before = _read(self._path)
        self._written: Counts = {}

    def write(self, counts: Counts) -> None:
        """Write the counts if they have changed. A write error, such as a full disk, is ignored."""
        if counts == self._written:
            return
        with suppress(OSError):
            self._path.parent.mkdir(exist_ok=True)
            content = json.dumps(merged([self._before, counts]))
            atomic_file.write(self._path, content, durable=False)
            self._written = counts


def read(jobs: Path) -> Counts:
    """Return the errors of all processes of this host."""
    paths = (jobs / FOLDER).glob("*")
    return merged([_read(path) for path in paths if path.suffix != ".part"])


def merged(parts: Iterable[Mapping[str, Mapping[str, Mapping[str, Any]]]]) -> Counts:
    """Add up counts; each kind keeps its latest text."""
    total: Counts = {}
    for counts in parts:
        for replica, kinds in counts.items():
            sums = total.setdefault(replica, {})
            for kind, errors in kinds.items():
                earlier = sums.get(kind, {"count": 0, "text": "", "at": 0.0})
                latest = max(earlier, errors, key=lambda entry: float(entry["at"]))
                sums[kind] = {**latest, "count": earlier["count"] + errors["count"]}
    return total


def _read(path: Path) -> Counts:
    """Return a file's counts; {} if it is missing or damaged, as after a power cut."""
    try:
        counts: Counts = json.loads(path.read_text())
        return merged([counts])
    except (OSError, ValueError, KeyError, TypeError, AttributeError):
        return {}
