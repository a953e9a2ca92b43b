"""Read the request that prepares a job on a host, and build the host's manifest from it.

The request is a JSON object with three parts, in this order: the host's share of the files, the job
specification ("spec") and the other hosts' shares ("peers"). A list of millions of files takes
seconds to parse, so the host stores "peers" without parsing it. A share has these keys:

- "files": a list of [path, size, mtime in ns, compression, whole].
- "share": the maximum number of small files per split.
- "shared_bytes": the maximum size of such a split (default: SHARED_BYTES).
- "listed": when planning started to list the files, as a Unix time (optional).

Every host builds the same manifest from a given share. The controller encodes the request in
faultline/jobs/submit_job.py.
"""

from __future__ import annotations

import json
import re
from typing import Any

from wc.jobs.manifests.manifest import SHARED_BYTES, Entry, InputFile, Manifest, group_small_files
from wc.jobs.manifests.splits import FileSplit
from wc.jobs.manifests.stream_manifest import StreamManifest
from wc.jobs.spec import JobSpec

Share = dict[str, Any]
#: Matches a JSON key and the punctuation around it.
KEY = re.compile(r'\s*[{,]\s*"(\w+)"\s*:\s*')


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


def entries_of(share: Share, split_bytes: int) -> list[Entry]:
    """Convert the files assigned to a host into manifest entries."""
    files = (InputFile(*row) for row in share["files"])
    shared_bytes = int(share.get("shared_bytes", SHARED_BYTES))
    return group_small_files(files, int(share.get("share", 1)), split_bytes, shared_bytes)


def first_manifest(share: Share, spec: JobSpec, origin: str) -> Manifest:
    """Build a host's initial manifest from the files assigned to it."""
    if spec.stream is None:
        return Manifest(spec.split_bytes, entries_of(share, spec.split_bytes))
    inputs = [_input(row) for row in share["files"]]
    index = spec.origins.index(origin)
    return StreamManifest(spec.stream.schedule, inputs, index, len(spec.origins))


def _input(row: list[Any]) -> FileSplit:
    """Create a split for a whole file or for a batch of its records."""
    path, size, mtime_ns, compression, _, *batch = row
    offset, length = batch or (0, size)
    return FileSplit(path, offset, length, size, mtime_ns, compression)
