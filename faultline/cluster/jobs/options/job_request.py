"""Turn the options of `fab start-job` and `fab stream` into a validated `JobRequest`.

The options are declared in wc/jobs/job_options.py. Those that only a stream has, such as its rate,
are parsed in stream_options.py.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Unpack

from faultline.cluster.jobs.options import input_patterns
from faultline.cluster.jobs.options.option_values import (
    PUBLISH,
    SPLIT_SIZE,
    OptionValues,
    RawOptions,
    parse_options,
)
from faultline.cluster.jobs.options.stream_options import stream_options
from faultline_common.files.user_paths import escape
from faultline_common.reporting.exit_codes import UsageError
from provision.connect.factory import capabilities
from provision.host.layout import scales
from provision.inventory.schema import Inventory
from provision.inventory.units import count
from wc.jobs.job_options import JOB_OPTIONS, JobOptions, Reading
from wc.jobs.spec import Stream
from wc.jobs.tasks import Tasks
from wc.requests.input_requests import Row

#: The options whose defaults come from [job] in the inventory.
INVENTORY_OPTIONS = ("tokenizer", "encoding_errors", "split_size")
#: The options that cannot be used with --update.
NEW_JOB_OPTIONS = ("publish", "repair", "commit")


@dataclass(frozen=True)
class JobRequest:
    """A job to start. `request["tokenizer"]` returns an option's value, or else its default."""

    #: Newline-separated globs (see input_patterns.py). May be empty to attach to an existing job.
    input: str
    #: The job's name, or an empty string to generate one.
    name: str
    #: The options that the user specified.
    explicit: OptionValues = field(default_factory=dict)
    #: The defaults that come from the inventory.
    defaults: OptionValues = field(default_factory=dict)
    #: The inventory's write quorum, which applies unless --write-quorum is specified.
    default_quorum: int = 0
    #: The number of workers in the cluster. A job uses them all unless --workers is specified.
    total_workers: int = 0
    #: True if the name is known to be unused.
    is_new: bool = False

    #: The stream's settings, if the job is a stream.
    stream: Stream | None = None
    #: The number of tweets that a stream sends at once, or 0 to send whole files.
    records_per_input: int = 0

    #: The tasks, if the job is one phase of a map-reduce job.
    tasks: Tasks | None = None
    #: The input files, if they have already been listed.
    files: Sequence[Row] | None = None
    #: When the ``files`` were listed, as a Unix time (see wc/jobs/input_findings.py).
    listed_at: float = 0

    @property
    def options(self) -> OptionValues:
        """The value of every option."""
        return JOB_OPTIONS.defaults | self.defaults | self.explicit

    def __getitem__(self, option: str) -> Any:
        return self.options[option]

    @property
    def shared(self) -> bool:
        """True if all hosts see the same files, and divide them among themselves."""
        return not self["local"]

    @property
    def has_deltas(self) -> bool:
        """True if workers commit per-split counts instead of updating the totals directly."""
        return bool(self["commit"] == "delta")

    @property
    def reading(self) -> Reading:
        """The settings for turning the job's files into words."""
        tokenizer = self["tokenizer"]
        return Reading(
            tokenizer=tokenizer,
            errors=self["encoding_errors"],
            encoding=self["encoding"],
            column=self["column"],
            by_field="column" in self.explicit and tokenizer != "tweets-csv",
            quoting=self["quoting"],
        )


def job_request(
    inventory: Inventory,
    inputs: list[str],
    *,
    name: str | None = None,
    update: bool = False,
    **options: Unpack[JobOptions],
) -> JobRequest:
    """Build the request for a job from the options of `fab start-job`.

    Raises UsageError if an option is missing or invalid, or conflicts with another option or the
    inventory.
    """
    if update:
        _require_valid_update(name, options)
    if not inputs and not name:
        raise UsageError(
            "--input is required. Specify the files to count, for example --input '/path/*.txt'."
        )
    _require_supported_by_cluster(inventory, options)

    raw_options = _without_empty_choices(options)
    defaults = _inventory_defaults(inventory, raw_options)
    explicit = _parse_job_options(inventory, raw_options)
    request = JobRequest(
        input=input_patterns.joined(inputs),
        name=name or "",
        explicit=explicit,
        defaults=defaults,
        default_quorum=inventory.workers.write_quorum,
        total_workers=inventory.worker_count,
    )

    _require_valid_reading(request.reading, is_new_job=bool(inputs) and not update)
    if not request.has_deltas:
        _require_sorted_set_commits(inventory, request["commit"], options.get("publish"))
    return request


def stream_request(
    inventory: Inventory, inputs: list[str], name: str | None, options: RawOptions
) -> JobRequest:
    """Build the request for a stream from the options of `fab stream`.

    Raises UsageError in the same cases as `job_request`.
    """
    counting_options = {key: value for key, value in options.items() if key in JOB_OPTIONS}
    sending_options = {key: value for key, value in options.items() if key not in JOB_OPTIONS}

    stream = stream_options(**sending_options)
    if (inputs and stream.watch) or (not inputs and not stream.watch):
        raise UsageError(
            "Specify the files to send with either --input '/path/*.txt' or --watch /path."
        )
    globs = [f"{escape(stream.watch)}/*"] if stream.watch else inputs

    request = job_request(inventory, globs, name=name, **counting_options)
    if stream.policy == "scale":
        _require_spare_workers(inventory)

    if not request.reading.is_csv:
        return replace(request, stream=stream)

    # For CSV files, --batch counts tweets. Each batch of tweets becomes one input, so the stream
    # sends its inputs one at a time.
    tweets_per_batch = stream.schedule.batch
    return replace(request, records_per_input=tweets_per_batch, stream=stream.rescheduled(batch=1))


def _without_empty_choices(options: RawOptions) -> RawOptions:
    """Treat an empty --tokenizer or --encoding-errors as left out, so that the default applies."""
    return {
        **options,
        "tokenizer": options.get("tokenizer") or None,
        "encoding_errors": options.get("encoding_errors") or None,
    }


def _inventory_defaults(inventory: Inventory, options: RawOptions) -> OptionValues:
    """Return the inventory's defaults for the options that the user left out."""
    omitted = [name for name in INVENTORY_OPTIONS if options.get(name) is None]
    settings = {name: getattr(inventory.job, name) for name in omitted}

    defaults = parse_options(JOB_OPTIONS, settings, split_size=SPLIT_SIZE)
    defaults["local"] = not inventory.job.shared_files
    return defaults


def _parse_job_options(inventory: Inventory, options: RawOptions) -> OptionValues:
    """Parse the options that the user specified, within the limits of this cluster."""
    replica_count = len(inventory.replicas)
    values = parse_options(
        JOB_OPTIONS,
        options,
        split_size=SPLIT_SIZE,
        publish=PUBLISH,
        write_quorum=count(1, replica_count),
        workers=count(1, inventory.worker_count),
    )
    if replica_count == 1:  # A single replica needs no repair.
        values.pop("repair", None)
    return values


def _require_valid_update(name: str | None, options: RawOptions) -> None:
    """Raise UsageError if --update lacks a job's name, or has options that need a new job."""
    if not name:
        raise UsageError("--update requires --name. Specify the job whose files have changed.")

    for option in NEW_JOB_OPTIONS:
        if options.get(option) is not None:
            raise UsageError(
                f"--{option} cannot be used with --update. You can only set --{option} for a new "
                "job."
            )


def _require_supported_by_cluster(inventory: Inventory, options: RawOptions) -> None:
    """Raise UsageError if an option makes no sense on this cluster."""
    if options.get("local") and capabilities(inventory).is_local:
        raise UsageError(
            "--local cannot be used on this cluster, because all hosts run on one machine and see "
            "the same files."
        )

    counts_local_files = options.get("local") or not inventory.job.shared_files
    if options.get("workers") is not None and counts_local_files:
        raise UsageError(
            "--workers cannot be used when each host counts its own files, because every host "
            "needs workers."
        )

    if options.get("write_quorum") is not None and inventory.redis.replication == "wait":
        raise UsageError(
            '--write-quorum cannot be used with replication = "wait". In this mode, all jobs use '
            f"[workers] write_quorum from the inventory ({inventory.workers.write_quorum})."
        )


def _require_valid_reading(reading: Reading, *, is_new_job: bool) -> None:
    """Raise UsageError if --column is blank, or if --quoting is used for plain text."""
    if not reading.column.strip():
        raise UsageError(f"--column must be the name of a column, got {reading.column!r}.")

    # An existing job already has a column, which the user does not have to repeat.
    if is_new_job and reading.quoting != "standard" and not reading.has_records:
        raise UsageError(
            "--quoting only applies to CSV and TSV files. Choose the column to count with --column."
        )


def _require_sorted_set_commits(inventory: Inventory, commit: str, publish: object) -> None:
    """Raise UsageError unless workers can add their counts directly to the sorted set of results.

    That is what a naive program would do, and --commit offers it for comparison.
    """
    mode = inventory.redis.replication
    if mode != "single":
        raise UsageError(
            f'--commit {commit} requires replication = "single", but {inventory.path} uses '
            f'"{mode}". Counts committed this way cannot be merged between replicas.'
        )
    if publish is not None:
        raise UsageError(
            f"--publish {publish} cannot be used with --commit {commit}, which always publishes "
            "every word."
        )


def _require_spare_workers(inventory: Inventory) -> None:
    """Raise UsageError unless some host can start more workers, which --policy scale needs."""
    if any(scales(inventory, host) for host in inventory.origins):
        return

    worker_counts = [host.workers for host in inventory.origins]
    most_workers = max(inventory.workers.per_host, *worker_counts)
    raise UsageError(
        "--policy scale needs spare workers. Set [workers] max_per_host above "
        f"{most_workers} in {inventory.path} and run `fab provision`."
    )
