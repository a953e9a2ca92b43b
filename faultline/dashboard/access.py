"""Access control for the dashboard, based on the token and the Host and Origin headers.

The server only listens on loopback, but any website open in the same browser could reach it through
a domain that resolves to 127.0.0.1 (DNS rebinding). The Host header must therefore be a local name.
"""

from __future__ import annotations

import secrets
from collections.abc import Mapping
from urllib.parse import urlsplit

LOCAL = ("127.0.0.1", "localhost", "[::1]")


def refusal(token: str, request_token: str, headers: Mapping[str, str]) -> str:
    """Return the reason for rejecting a request, or an empty string if it is allowed."""
    host = headers.get("host", "")
    if host.rpartition(":")[0] not in LOCAL:
        return "The dashboard is only available at 127.0.0.1 or localhost."
    origin = headers.get("origin")
    if origin is not None and urlsplit(origin).netloc != host:
        return "Cross-origin requests are not allowed."
    if not secrets.compare_digest(request_token.encode(), token.encode()):
        return "The token is missing or incorrect. Open the URL printed by `fab dashboard`."
    return ""
