"""Compare a request with the existing job that has the same name.

A job keeps the options that it started with. A different option is an error if it would change the
result, and usually only a warning if it affects the speed.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable

from msgspec.structs import replace

from faultline.cluster.jobs.job_lookup import JobError
from faultline.cluster.jobs.options import input_patterns
from faultline.cluster.jobs.options.job_request import JobRequest
from faultline.cluster.jobs.options.option_values import OptionValues
from wc.jobs.job_options import DEFAULT_PUBLISHED_WORDS, JOB_OPTIONS
from wc.jobs.spec import JobSpec
from wc.jobs.tasks import Tasks
from wc.requests.word_count_request import option_name

#: The options that decide which words a file contains.
READING_OPTIONS = ("tokenizer", "encoding_errors", "encoding", "column", "quoting")
#: What a user types to get a special stored value, by the option's name and that value.
KEYWORDS: dict[tuple[str, object], str] = {
    ("encoding", ""): "utf-8",
    ("publish", 0): "all",
    ("publish", DEFAULT_PUBLISHED_WORDS): "auto",
}


def require_same_job(request: JobRequest, spec: JobSpec) -> None:
    """Raise JobError unless the request can attach to the existing job that ``spec`` describes."""
    if not request.input:
        require_same_options(request, spec)
        return

    differences = _differences(request, spec)
    if not differences:
        return

    remedy = f"run `fab delete-job --job {spec.name}` first" if request.tasks else "add --replace"
    raise JobError(
        f"Job {spec.name!r} already exists with different settings ({', '.join(differences)}). "
        f"Choose another --name, or {remedy}."
    )


def require_same_options(request: JobRequest, spec: JobSpec) -> None:
    """Raise JobError if the request tries to change how an existing job counts or stores words."""
    if conflicts := _conflicts(request.explicit, spec, request.default_quorum):
        raise JobError(
            f"Job {spec.name!r} uses {' and '.join(conflicts)}, which cannot be changed. To "
            "recount from scratch with other options, use --replace with --name and --input."
        )


def warn_of_ignored(request: JobRequest, spec: JobSpec, warn: Callable[[str], None]) -> None:
    """Warn about the options that an existing job does not follow, but that only affect speed."""
    ignored = []
    split_size = request.explicit.get("split_size", "auto")
    if split_size not in ("auto", spec.split_bytes):
        ignored.append("--split-size")
    if request["no_speculation"] and spec.speculate:
        ignored.append("--no-speculation")
    if _has_different_worker_count(request, spec):
        ignored.append("--workers")

    for option in ignored:
        warn(
            f"warning: {option} is ignored, because job {spec.name} keeps the settings that it "
            "started with."
        )


def reading_options(spec: JobSpec) -> OptionValues:
    """Return the values that an existing job has for the READING_OPTIONS.

    The column is None if the job counts plain text.
    """
    values = {name: getattr(spec, JOB_OPTIONS[name].field) for name in READING_OPTIONS}
    if not spec.reading.has_records:
        values["column"] = None
    return values


def _differences(request: JobRequest, spec: JobSpec) -> list[str]:
    """Describe the settings of an existing job that differ from a request that has --input."""
    differences = []
    if not input_patterns.is_same(spec.input, request.input):
        differences.append(f"input {input_patterns.format_globs(spec.input)!r}")

    differences += _conflicts(_options_with_defaults(request), spec, request.default_quorum)

    if _has_different_worker_count(request, spec):
        worker_count = len(spec.workers) if spec.workers else "all"
        differences.append(f"--workers {worker_count}")
    if request.tasks and not _are_same_tasks(request.tasks, spec.tasks):
        differences.append("the app, its files or its map-reduce options")
    return differences


def _options_with_defaults(request: JobRequest) -> OptionValues:
    """Return the options that the user specified, plus the defaults for reading the input.

    A request with --input describes a whole job, so an existing job must match those defaults too.
    """
    options = request.explicit | {name: request[name] for name in READING_OPTIONS}
    if not request.reading.has_records:  # Plain text has no columns.
        options["column"] = None
    return options


def _conflicts(requested: OptionValues, spec: JobSpec, default_quorum: int) -> list[str]:
    """Describe the settings of an existing job that contradict the ``requested`` options."""
    stored = {
        **reading_options(spec),
        "publish": spec.publish,
        "commit": spec.commit,
        "repair": "manual" if spec.manual_repair else "auto",
        "write_quorum": spec.write_quorum or default_quorum,
        **spec.options,
    }

    conflicts = []
    for name, stored_value in stored.items():
        if name in requested and requested[name] != stored_value:
            conflicts.append(_format_option(name, stored_value))
    if requested.get("local") and spec.shared:
        conflicts.append("shared files instead of --local")
    return conflicts


def _format_option(name: str, value: object) -> str:
    """Format an option as a user would type it, such as "--publish all"."""
    if value is None:
        return f"no {option_name(name)}"
    text = KEYWORDS.get((name, value), str(value))
    return f"{option_name(name)} {shlex.quote(text)}"


def _has_different_worker_count(request: JobRequest, spec: JobSpec) -> bool:
    """Return True if --workers was specified, and the job uses another number of workers."""
    requested_count: int = request["workers"]
    if not requested_count:
        return False

    # A job that names no workers uses all of them.
    actual_count = len(spec.workers) if spec.workers else request.total_workers
    return requested_count != actual_count


def _are_same_tasks(requested: Tasks, stored: Tasks | None) -> bool:
    if stored is None:
        return False
    # A reduce request may be checked before the name of its map job is known.
    if not requested.maps:
        requested = replace(requested, maps=stored.maps)
    return requested == stored
