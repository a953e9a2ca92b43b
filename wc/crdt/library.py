"""Assemble the Redis function library from the files in ``lua/`` and load it into a server.

The library's version is a hash of its source. The hash is embedded in a function name
(``wc_v_HASH``), which makes it cheap to check which version a server has.
"""

from __future__ import annotations

import hashlib
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:  # slow to import, and the quick check of Redis uses this module
    import redis

NAME = "wc"
#: The files in ``lua/`` that follow schema.lua, in dependency order.
PARTS = ("merge", "compaction", "removal", "metadata")


def lua_files(module_file: str, *names: str) -> tuple[Path, ...]:
    """Return the named files in the ``lua/`` directory next to a module."""
    return tuple(Path(module_file).parent / "lua" / f"{name}.lua" for name in names)


class Library:
    """The counter's Redis functions, with any extra Lua files to put ``before`` and ``after`` them.

    Functions can only call each other within a library, so extensions have to be part of this one.
    """

    def __init__(self, before: tuple[Path, ...] = (), after: tuple[Path, ...] = ()) -> None:
        self._before = before
        self._after = after

    @cached_property
    def _text(self) -> str:
        schema, *parts = lua_files(__file__, "schema", *PARTS)
        files = (schema, *self._before, *parts, *self._after)
        sources = [file.read_text("utf-8") for file in files]
        return "\n".join([f"#!lua name={NAME}", *sources])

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
    return listed_version(client.function_list(library=NAME))


def listed_version(libraries: Any) -> str | None:
    """Return the library version in a reply to FUNCTION LIST, or None if there is none."""
    for library in libraries:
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
