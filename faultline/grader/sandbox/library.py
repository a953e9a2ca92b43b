"""Load a submission's Redis functions, regardless of the file's encoding."""

from __future__ import annotations

import codecs
import re
from pathlib import Path
from typing import Any

from redis.exceptions import ConnectionError, RedisError

NAME = "mylib.lua"
_MARKS = {
    codecs.BOM_UTF8: "utf-8-sig",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}


def load(redis: Any, folder: Path) -> str:
    """Load mylib.lua (or the only Lua file) into Redis. Return the error, or "" on success.

    The file is first sent unchanged, as with the course's `redis-cli -x FUNCTION LOAD`. If Redis
    rejects a file that is not plain UTF-8, the file is converted in place and sent again.
    """
    files = list(folder.glob("*.lua"))
    path = folder / NAME
    if not path.is_file():
        if len(files) != 1 or not files[0].is_file():
            return ""
        path = files[0]
    source = path.read_bytes()
    if not (error := _load(redis, source)):
        return ""
    text = decoded(source)
    if text != source:
        path.write_bytes(text)
        if not (error := _load(redis, text)):
            return ""
    # A file without a library header is probably a script for EVAL.
    if path.name != NAME and not text.startswith(b"#!"):
        return ""
    return f"{path.name}: {re.sub(r'@?user_function: ?', 'line ', error)}"


def _load(redis: Any, source: bytes) -> str:
    try:
        redis.function_load(source, replace=True)
    except ConnectionError:
        raise
    except (RedisError, UnicodeError) as error:
        return str(error)
    return ""


def decoded(source: bytes) -> bytes:
    """Convert source code to UTF-8 without a byte order mark."""
    for mark, encoding in _MARKS.items():
        if source.startswith(mark):
            return source.decode(encoding, errors="replace").encode()
    if source[1:2] == b"\0":
        return source.decode("utf-16-le", errors="replace").encode()
    if source[:1] == b"\0":
        return source.decode("utf-16-be", errors="replace").encode()
    return source
