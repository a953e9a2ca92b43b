"""Links to files of a web server. A link's query may be a secret, such as a signature.

A job stores the whole link, as its workers need it. Messages, logs, command lines, recorded runs
and the keys of map-reduce get `without_secret(link)`.
"""

from __future__ import annotations

import hashlib

_HIDDEN = "hidden-"


def is_link(path: str) -> bool:
    return path.startswith(("http://", "https://"))


def without_secret(path: str) -> str:
    """Return a link with a digest in place of its query, so that links which differ only there
    keep different names. Return any other path as it is."""
    name, _, query = path.partition("?")
    if not (query and is_link(path)) or query.startswith(_HIDDEN):
        return path
    return f"{name}?{_HIDDEN}{hashlib.sha256(query.encode(errors='replace')).hexdigest()[:8]}"


def without_secrets(patterns: str) -> str:
    """Return a job's input, which has a glob or link on each line, without secrets."""
    return "\n".join(map(without_secret, patterns.split("\n")))
