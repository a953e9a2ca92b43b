"""Encode and decode the request that the controller sends to prepare a job on a host.

The request is a JSON object with three parts, in this order: the host's file list
(wc/jobs/planning.py), the job specification ("spec") and the other hosts' file lists ("peers"). A
list of millions of files takes seconds to encode or parse, so the controller encodes each list only
once and the host stores "peers" without parsing it.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any

from wc.jobs.spec import JobSpec

#: Matches a JSON key and the punctuation around it.
KEY = re.compile(r'\s*[{,]\s*"(\w+)"\s*:\s*')


class Submission:
    """A job specification and the files assigned to each host."""

    def __init__(self, spec: JobSpec, shares: Mapping[str, Mapping[str, Any]]) -> None:
        self.spec = spec
        self._shares = {
            origin: {key: json.dumps(value) for key, value in share.items()}
            for origin, share in shares.items()
        }

    def request(self, origin: str) -> str:
        # With shared files, a host may have to adopt splits from a host it has never reached.
        others = [name for name in self._shares if name != origin and self.spec.shared]
        peers = _object({name: _object(self._shares[name]) for name in others})
        return _object({**self._shares[origin], "spec": self.spec.to_json(), "peers": peers})


def read(request: str) -> tuple[JobSpec, dict[str, Any], str]:
    """Parse a request into the job specification, this host's files and other hosts' files.

    The other hosts' files are returned as unparsed JSON. Raises ValueError or SpecError if the
    request is invalid.
    """
    members: dict[str, Any] = {}
    end, peers = 0, "{}"
    while key := KEY.match(request, end):
        if key[1] == "peers":
            peers = request[key.end() : request.rindex("}")]
            break
        members[key[1]], end = json.JSONDecoder().raw_decode(request, key.end())
    if not members.keys() >= {"spec", "files"}:
        raise ValueError("Standard input must be a JSON object with keys named spec and files.")
    return JobSpec.from_json(json.dumps(members.pop("spec"))), members, peers


def _object(members: Mapping[str, str]) -> str:
    """Build a JSON object from values that are already JSON-encoded."""
    return "{" + ", ".join(f"{json.dumps(key)}: {text}" for key, text in members.items()) + "}"
