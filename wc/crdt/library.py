"""Assemble the Redis function library from the files in ``lua/`` and load it into a server.

The library's version is a hash of its source. The hash is embedded in a function name
(``wc_v_HASH``), which makes it cheap to check which version a server has.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from functools import cached_property
from importlib import resources
from importlib.resources.abc import Traversable
from typing import Any

import redis

NAME = "wc"
#: The files in ``lua/`` that follow schema.lua, in dependency order.
PARTS = ("merge", "compaction", "removal", "metadata")


def lua_files(package: str, *names: str) -> tuple[Traversable, ...]:
    """Return the named files in a package's ``lua/`` directory."""
    return tuple(resources.files(package) / "lua" / f"{name}.lua" for name in names)


@dataclass(frozen=True)
class Library:
    """The counter's Redis functions, with any extra Lua files to put ``before`` and ``after`` them.

    Functions can only call each other within a library, so extensions have to be part of this one.
    """

    before: tuple[Traversable, ...] = ()
    after: tuple[Traversable, ...] = ()

    @cached_property
    def _text(self) -> str:
        schema, *parts = lua_files("wc.crdt", "schema", *PARTS)
        files = (schema, *self.before, *parts, *self.after)
        return "\n".join([f"#!lua name={NAME}", *(file.read_text("utf-8") for file in files)])

    @cached_property
    def version(self) -> str:
        """The library's version, as 16 hex digits."""
        return hashlib.sha256(self._text.encode()).hexdigest()[:16]

    @property
    def source(self) -> str:
        """The library's Lua source, including the function that identifies its version."""
        return f"{self._text}\nregister_reader('wc_v_{self.version}', function() return 1 end)\n"

    def load(self, client: redis.Redis) -> bool:
        """Load the library and return True, or return False if this version is already loaded."""
        if loaded_version(client) == self.version:
            return False
        client.function_load(self.source, replace=True)
        return True


def loaded_version(client: redis.Redis) -> str | None:
    """Return the library version on a server, or None if the library is not loaded."""
    for library in client.function_list(library=NAME):
        for function in _field(library, b"functions"):
            name: str = _field(function, b"name").decode()
            if name.startswith("wc_v_"):
                return name.removeprefix("wc_v_")
    return None


def _field(flat: Any, name: bytes) -> Any:
    """Look up a field in a FUNCTION LIST reply.

    In the RESP2 protocol, the reply is a flat list of alternating names and values.
    """
    return flat[flat.index(name) + 1]
