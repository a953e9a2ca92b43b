"""Talk to hosts that run an older version of faultline.

JobHosts passes every request and reply through this module, so the rest of the controller only
deals with today's formats. If a host does not know a command or an option, the request fails with
a HostError that tells the user to run `fab provision`.
"""

from __future__ import annotations

import re
from copy import deepcopy
from typing import Any

from wc.requests.base import WordCountRequest

#: The keys that a reply may lack, and the values that mean the same as their absence, by command.
ADDED_KEYS: dict[str, dict[str, Any]] = {
    "plan": {"findings": {}},
    "files": {"reads_utf16": False},
    "end-stream": {"had_ended": False},
    "platform": {"tasks": 2},
    "check-app": {"combines": False, "escapes": True},
    "export": {"without_deltas": []},
    "repair": {
        **{"newer": 0, "lost": 0, "uncounted": 0, "refused": {}, "copies": []},
        **{"disputed": [], "disputed_bases": []},
        **{"before": {}, "after": {}, "dots_before": {}, "dots_after": {}},
    },
}


def versions_of(request: WordCountRequest[Any]) -> list[WordCountRequest[Any]]:
    """Return the forms of a request to try, in order, until the host understands one."""
    if request.command == "platform":
        return [request, request.replace(tasks=False)]
    if request.command == "plan":
        # Versions 1 to 3 of a tokenizer are planned alike, and old hosts only know the plain name.
        # Later versions are sent with --column, which makes those hosts ask for an upgrade.
        tokenizer = re.sub("-[23]$", "", vars(request)["tokenizer"])
        column = vars(request)["column"] if tokenizer[-1].isdigit() else None
        return [request.replace(tokenizer=tokenizer, column=column)]
    if "publishes" in request.fields:  # old hosts require it, even where it has no effect
        return [request.replace(publishes=vars(request).get("publishes", False))]
    return [request]


def upgrade(command: str, reply: dict[str, Any]) -> Any:
    """Add the keys that an old host leaves out of its reply to a command."""
    if command == "top" and "repair" in reply:
        reply["repair"] = upgrade("repair", reply["repair"])
    added = ADDED_KEYS.get(command, {})
    return reply | {key: deepcopy(value) for key, value in added.items() if key not in reply}
