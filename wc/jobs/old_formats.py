"""Convert job files to and from older formats, so that other modules see only today's formats.

Specifications are stored in the oldest format that can express them, because every version rejects
a specification that has a field it does not know. Leaving out the fields that have their defaults
lets hosts that have not been upgraded run the jobs that they understand, and makes them reject the
others. The fields `encodings`, `utf16` and `paths_or_escapes` exist only for that purpose. For the
same reason, several globs are stored in one string. A version that supports only one glob then
matches nothing, which is safer than silently counting part of the input.

Old specifications need no conversion when they are read, because the defaults describe them. Rules
that affect a job's results are never converted, because a job must keep the ones that it started
with. They are numbered instead (wc/text/tokenizers.py and wc/jobs/tasks.py).
"""

from __future__ import annotations

from dataclasses import fields
from typing import Any, TypeVar

from wc.protocol.replies import Completion, FirstCompletion

#: The optional fields of a specification that every version stores.
ORIGINAL_FIELDS = ("speculate", "write_quorum", "publish")
#: The fields of `Tasks` that version 1 does not have.
VERSION_2_FIELDS = ("version", "workspace", "shipped")
#: The fields of `Tasks` that were added after version 2, and their defaults.
LATER_TASK_FIELDS = {"encoding": "", "errors": "strict", "extra_options": {}}

Value = TypeVar("Value")


def without_newer_fields(values: dict[str, Value], spec_class: type) -> dict[str, Value]:
    """Remove the fields that older versions reject from a specification, where possible."""
    defaults = {field.name: field.default for field in fields(spec_class)}
    defaults["extra_options"] = {}  # this field has a factory instead of a default
    return {
        name: value
        for name, value in values.items()
        if name in ORIGINAL_FIELDS or value != defaults[name]
    }


def without_newer_task_fields(values: dict[str, Value]) -> dict[str, Value]:
    """Remove the fields that older versions reject from a job's `Tasks`, where possible."""
    omitted = {name for name, default in LATER_TASK_FIELDS.items() if values[name] == default}
    if values["version"] == 1:
        omitted.update(VERSION_2_FIELDS)
    return {name: value for name, value in values.items() if name not in omitted}


def only_completion(outcome: Completion) -> FirstCompletion:
    """Return the value of "first" for an old outcome, which records only the latest completion."""
    completion: FirstCompletion = {}
    for key in ("counted", "ended", "away"):
        if key in outcome:
            completion[key] = outcome[key]
    return completion


def upgrade_manifest_header(header: dict[str, Any]) -> dict[str, Any]:
    """Complete a header from before manifests had revisions, or streams recognized renames."""
    if "stream" in header:
        stream = {"renamed": [], **header["stream"]}
        return {**header, "stream": stream}
    return {"revision": 0, **header}
