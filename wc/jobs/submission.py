"""Read the request that prepares a job on a host, and build the host's manifest from it.

The request is a JSON object with three parts, in this order: the host's share of the files, the job
specification ("spec") and the other hosts' shares ("peers"). A list of millions of files takes
seconds to parse, so the host stores "peers" without parsing it.

Every host builds the same manifest from a given share. The controller encodes the request in
faultline/cluster/jobs/submission/submit_job.py.
"""

from __future__ import annotations

import json
import re
from typing import Any, NamedTuple, NotRequired, TypedDict

from wc.jobs.manifests.manifest import SHARED_BYTES, Entry, InputFile, Manifest, group_small_files
from wc.jobs.manifests.splits import FileSplit
from wc.jobs.manifests.stream_manifest import StreamManifest
from wc.jobs.spec import JobSpec

#: Matches a JSON key and the punctuation around it.
KEY = re.compile(r'\s*[{,]\s*"(?P<name>\w+)"\s*:\s*')


class Share(TypedDict):
    """The files that are assigned to one host.

    - ``files``: a list of [path, size, mtime in ns, compression, whole]. In a stream, a row that
      stands for a batch of records also has the batch's offset and length.
    - ``share``: the maximum number of small files per split (default: 1).
    - ``shared_bytes``: the maximum size of such a split (default: SHARED_BYTES).
    - ``listed``: when planning started to list the files, as a Unix time.
    """

    files: list[list[Any]]
    share: NotRequired[int]
    shared_bytes: NotRequired[int]
    listed: NotRequired[float]


class ParsedRequest(NamedTuple):
    """A request to prepare a job. ``peers`` holds the other hosts' shares as unparsed JSON."""

    spec: JobSpec
    share: Share
    peers: str


def read(request: str) -> ParsedRequest:
    """Parse a request to prepare a job. Raises ValueError or SpecError if it is invalid."""
    members, peers = _parse_until_peers(request)
    if "spec" not in members or "files" not in members:
        raise ValueError("Standard input must be a JSON object with keys named spec and files.")

    spec = JobSpec.from_json(json.dumps(members.pop("spec")))
    return ParsedRequest(spec, share=members, peers=peers)


def _parse_until_peers(request: str) -> tuple[Any, str]:
    """Parse a JSON object up to its last member, "peers", which can list millions of files.

    Returns the earlier members as a dictionary, and the value of "peers" as unparsed JSON.
    """
    members: dict[str, Any] = {}
    position = 0
    while key := KEY.match(request, position):
        value_start = key.end()
        if key["name"] == "peers":
            closing_brace = request.rindex("}")
            return members, request[value_start:closing_brace]

        value, position = json.JSONDecoder().raw_decode(request, value_start)
        members[key["name"]] = value
    return members, "{}"


def entries_of(share: Share, split_bytes: int) -> list[Entry]:
    """Convert the files assigned to a host into manifest entries."""
    files = (InputFile(*row) for row in share["files"])
    shared_bytes = int(share.get("shared_bytes", SHARED_BYTES))
    max_files = int(share.get("share", 1))
    return group_small_files(files, max_files, split_bytes, shared_bytes)


def first_manifest(share: Share, spec: JobSpec, origin: str) -> Manifest:
    """Build a host's initial manifest from the files assigned to it."""
    if spec.stream is None:
        return Manifest(spec.split_bytes, entries_of(share, spec.split_bytes))

    inputs = _stream_inputs(share)
    index = spec.origins.index(origin)
    return StreamManifest(spec.stream.schedule, inputs, index, len(spec.origins))


def _stream_inputs(share: Share) -> list[FileSplit]:
    """Return a split for each whole file or batch of records in a stream."""
    inputs = []
    for path, size, mtime_ns, compression, _whole, *batch in share["files"]:
        offset, length = batch if batch else (0, size)
        inputs.append(FileSplit(path, offset, length, size, mtime_ns, compression))
    return inputs
