"""The request that prepares a job on an origin, as the controller writes it and the host reads it.

It is a JSON object: the members of the origin's share (wc/jobs/planning.py), "spec", and last
"peers", the shares of other origins by name. To write or parse millions of files takes seconds, so
the controller writes each share once, and the host stores the peers unparsed.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any

from wc.jobs.spec import JobSpec

#: What precedes the value of a member.
KEY = re.compile(r'\s*[{,]\s*"(\w+)"\s*:\s*')


class Submission:
    """A job with the shares of all its origins."""

    def __init__(self, spec: JobSpec, shares: Mapping[str, Mapping[str, Any]]) -> None:
        self.spec = spec
        self._shares = {
            origin: {key: json.dumps(value) for key, value in share.items()}
            for origin, share in shares.items()
        }

    def request(self, origin: str) -> str:
        # With shared files, any origin may adopt another's splits, even if it never reached it.
        others = [name for name in self._shares if name != origin and self.spec.shared]
        peers = _object({name: _object(self._shares[name]) for name in others})
        return _object({**self._shares[origin], "spec": self.spec.to_json(), "peers": peers})


def read(request: str) -> tuple[JobSpec, dict[str, Any], str]:
    """Return the specification, the share, and the peers as JSON. Raises ValueError, SpecError."""
    members: dict[str, Any] = {}
    end, peers = 0, "{}"
    while key := KEY.match(request, end):
        if key[1] == "peers":
            peers = request[key.end() : request.rindex("}")]
            break
        members[key[1]], end = json.JSONDecoder().raw_decode(request, key.end())
    if not members.keys() >= {"spec", "files"}:
        raise ValueError("Standard input must be a JSON object with the keys spec and files.")
    return JobSpec.from_json(json.dumps(members.pop("spec"))), members, peers


def _object(members: Mapping[str, str]) -> str:
    """Return the JSON object of members that are JSON already."""
    return "{" + ", ".join(f"{json.dumps(key)}: {text}" for key, text in members.items()) + "}"
