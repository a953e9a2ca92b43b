"""A program's settings, and the paths and the Redis server that follow from them."""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from threading import get_native_id
from typing import Any

import redis

from faultline.course.lab_contract import STREAM
from faultline.course.solution.host.records import Journal

#: The most pending entries to read at a time.
PENDING = 100_000


@dataclass
class Site:
    """The settings in provision/host/solution_files.py. ``origin`` is the host of the driver."""

    host: str
    name: str
    origin: str
    is_replicated: bool
    addresses: dict[str, str]
    drivers: dict[str, str]
    jobs: str
    archive: str
    server: str

    @property
    def label(self) -> str:
        return f"{self.host} {self.name}"

    @property
    def latest_code(self) -> Path:
        """The directory with the current version of the solution."""
        return Path(self.drivers[self.origin], "code").resolve()

    @cached_property
    def code(self) -> Path:
        """The directory with the version that this process runs. Only use it in a child."""
        return self.latest_code

    @property
    def version(self) -> str:
        return (self.code / ".version").read_text()

    @property
    def notes(self) -> Path:
        """The directory in which processes report on running the current job and code."""
        return self.code / ".notes"

    def note(self, kind: str, text: str = "") -> None:
        with suppress(FileNotFoundError):  # the job or the code is being replaced
            (unfinished := self.notes / f".{get_native_id()}").write_text(text, errors="replace")
            unfinished.replace(self.notes / f"{self.label}.{kind}")

    def journal(self, job: str, origin: str = "") -> Journal:
        return Journal(Path(self.drivers[origin or self.origin], f"{job}.journal"))

    @cached_property
    def redis(self) -> Any:
        """Our own connection to the driver's Redis server."""
        options: dict[str, Any] = {"protocol": 2, "retry": None} if redis.VERSION[0] >= 5 else {}
        address = self.addresses[self.origin]
        return redis.Redis(
            address, socket_timeout=5, decode_responses=True, encoding_errors="replace", **options
        )

    def queue(self) -> tuple[str, set[str], bool]:
        """Return the last entry that was delivered, the pending ones, and whether any are left."""
        if not self.redis.exists(STREAM):
            return "0-0", set(), False
        if not (groups := self.redis.xinfo_groups(STREAM)):
            return "0-0", set(), True
        last, name = groups[0]["last-delivered-id"], groups[0]["name"]
        rows = self.redis.xpending_range(STREAM, name, "-", "+", PENDING)
        has_work = bool(rows or self.redis.xrange(STREAM, f"({last}", count=1))
        return last, {row["message_id"] for row in rows}, has_work

    def load_library(self) -> None:
        """Load mylib.lua, or the only Lua library, as the grader does."""
        files = [*self.code.glob("mylib.lua")] or [*self.code.glob("*.lua")]
        if len(files) == 1:
            source = files[0].read_bytes()
            text = source.decode(json.detect_encoding(source), errors="replace")
            try:
                self.redis.function_load(text, replace=True)
            except redis.ResponseError as error:
                # The file may be a script for EVAL, or still be empty because it is for lab 2.
                if text.startswith("#!") and "No functions registered" not in str(error):
                    place = str(error).replace("user_function:", "line ")
                    raise SyntaxError(f"{files[0].name}: {place}") from None
