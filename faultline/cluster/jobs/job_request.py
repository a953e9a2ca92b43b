"""What the user asks of a job: its validated options, and whether an existing job matches them.

The options are declared in wc/jobs/job_options.py. A stream also has options that set its schedule
and its overload policy.
"""

from __future__ import annotations

import os
import secrets
import shlex
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Unpack

from msgspec import structs

from faultline.cluster.jobs import input_patterns
from faultline.cluster.jobs.job_lookup import JobError
from faultline.cluster.jobs.option_values import PUBLISH, SPLIT_SIZE, parse_options
from faultline_common.files.user_paths import FILE, absolute, escape
from faultline_common.reporting.exit_codes import UsageError
from provision.connect.factory import capabilities
from provision.host.layout import scales
from provision.inventory.schema import Inventory
from provision.inventory.units import QuantityOption, TextOption, count, duration, number, one_of
from wc.jobs.job_options import DEFAULT_PUBLISHED_WORDS, JOB_OPTIONS, JobOptions, Reading
from wc.jobs.manifests.schedule import Schedule
from wc.jobs.spec import NAME, POLICIES, JobSpec, Stream
from wc.jobs.tasks import Tasks
from wc.requests.input_requests import Row

#: The version of the tokenizer rules used for new jobs (see wc/text/tokenizers.py).
#: Version 4 only affects CSV files, so other jobs can still run on hosts that do not have it.
WORD_RULES, CSV_RULES = 3, 4
#: The options whose defaults come from [job] in the inventory.
INVENTORY_OPTIONS = ("tokenizer", "encoding_errors", "split_size")
#: The options that decide which words a file contains.
READING_OPTIONS = ("tokenizer", "encoding_errors", "encoding", "column", "quoting")

#: A stream's inputs per second.
RATE = number(0.001, 1_000_000)
#: A duration in seconds. The upper limit ensures that a forgotten stream eventually stops.
DURATION = duration(0.1, 7 * 86400)
#: The default duration of a looping stream, in seconds.
LOOP_SECONDS = 600.0
#: How long `--rate max` tries each rate, in seconds.
TRIAL_SECONDS = 5.0
WINDOW = duration(0.1)
POLICY = one_of(*POLICIES)
#: The limit on inputs in flight across all hosts.
IN_FLIGHT = count(1)
DEFAULT_IN_FLIGHT, DEFAULT_BYTES = 5000, 256 << 20
#: The maximum number of inputs per stream. Hosts store a few bytes for every input.
MAX_INPUTS = 20_000_000


@dataclass(frozen=True)
class JobRequest:
    """A job to start. `request["tokenizer"]` returns an option's value, whether given or default.

    - ``input``: newline-separated globs (see input_patterns.py). May be empty.
    - ``name``: the job name, or an empty string to generate one.
    - ``given``: the parsed values of the options that the user specified.
    - ``defaults``: the defaults that come from the inventory.
    - ``stream``: the stream options, if the job is a stream.
    - ``records``: the number of tweets per input, or 0 to use whole files.
    - ``tasks`` and ``rows``: the tasks and inputs of a map-reduce job.
    - ``is_new``: True if the name is known to be unused.
    - ``utf16``: True if planning found UTF-16 or UTF-32 files.
    - ``listed``: when the ``rows`` were listed (wc/jobs/input_findings.py).
    - ``usual_quorum`` and ``all_workers``: what --write-quorum and --workers are if not given.
    """

    input: str
    name: str
    given: dict[str, Any] = field(default_factory=dict)
    defaults: dict[str, Any] = field(default_factory=dict)
    stream: Stream | None = None
    records: int = 0
    tasks: Tasks | None = None
    rows: Sequence[Row] | None = None
    is_new: bool = False
    utf16: bool = False
    usual_quorum: int = 0
    all_workers: int = 0
    listed: float = 0

    @property
    def options(self) -> dict[str, Any]:
        return JOB_OPTIONS.defaults | self.defaults | self.given

    def __getitem__(self, option: str) -> Any:
        return self.options[option]

    @property
    def shared(self) -> bool:
        """True if all hosts see the same files, and divide them among themselves."""
        return not self["local"]

    @property
    def rules(self) -> int:
        return CSV_RULES if self["tokenizer"] == "tweets-csv" else WORD_RULES

    @property
    def reading(self) -> Reading:
        rule = f"{self['tokenizer']}-{self.rules}"
        by_field = "column" in self.given and self["tokenizer"] != "tweets-csv"
        errors, codec = self["encoding_errors"], self["encoding"]
        return Reading(rule, errors, codec, self["column"], by_field, self["quoting"])


def _require_valid(reading: Reading, *, is_new: bool) -> None:
    if not reading.column.strip():
        raise UsageError(f"--column must be the name of a column, got {reading.column!r}.")
    if is_new and reading.quoting != "standard" and not reading.has_records:
        raise UsageError(
            "--quoting only applies to CSV and TSV files. Choose the column to count with --column."
        )


def job_request(
    inventory: Inventory,
    inputs: list[str],
    *,
    name: str | None = None,
    update: bool = False,
    **options: Unpack[JobOptions],
) -> JobRequest:
    """Build a job request from command options.

    Raises UsageError if an option is missing or invalid, or conflicts with another option or the
    inventory.
    """
    if update and not name:
        raise UsageError("--update requires --name. Specify the job whose files have changed.")
    for option in ("publish", "repair", "commit"):
        if update and options.get(option) is not None:
            raise UsageError(
                f"--{option} cannot be used with --update. You can only set --{option} for a new "
                "job."
            )
    if not inputs and not name:
        raise UsageError(
            "--input is required. Specify the files to count, for example --input '/path/*.txt'."
        )
    _require_supported(inventory, options)
    all_workers = inventory.worker_count
    typed: dict[str, Any] = {**options}
    for option in ("tokenizer", "encoding_errors"):  # an empty value selects the default
        typed[option] = typed.get(option) or None
    defaults = {o: getattr(inventory.job, o) for o in INVENTORY_OPTIONS if typed.get(o) is None}
    defaults = parse_options(JOB_OPTIONS, defaults, split_size=SPLIT_SIZE)
    given = parse_options(
        JOB_OPTIONS,
        typed,
        split_size=SPLIT_SIZE,
        publish=PUBLISH,
        write_quorum=count(1, len(inventory.replicas)),
        workers=count(1, all_workers),
    )
    if len(inventory.replicas) == 1:  # one replica needs no repair
        given.pop("repair", None)
    request = JobRequest(
        input_patterns.joined(inputs),
        name or "",
        given,
        defaults | {"local": not inventory.job.shared_files},
        usual_quorum=inventory.workers.write_quorum,
        all_workers=all_workers,
    )
    _require_valid(request.reading, is_new=bool(inputs) and not update)
    if request["commit"] != "delta":
        _require_sorted_set_commits(inventory, request["commit"], options.get("publish"))
    return request


def _require_supported(inventory: Inventory, options: Mapping[str, object]) -> None:
    """Raise UsageError if an option makes no sense on this cluster."""
    local = options.get("local")
    if local and capabilities(inventory).is_local:
        raise UsageError(
            "--local cannot be used on this cluster, because all hosts run on one machine and see "
            "the same files."
        )
    if options.get("workers") is not None and (local or not inventory.job.shared_files):
        raise UsageError(
            "--workers cannot be used when each host counts its own files, because every host "
            "needs workers."
        )
    if options.get("write_quorum") is not None and inventory.redis.replication == "wait":
        raise UsageError(
            '--write-quorum cannot be used with replication = "wait". In this mode, all jobs use '
            f"[workers] write_quorum from the inventory ({inventory.workers.write_quorum})."
        )


def _require_sorted_set_commits(inventory: Inventory, variant: str, publish: object) -> None:
    """Raise UsageError unless workers can add their counts directly to the sorted set of results.

    That is what a naive program would do, and --commit offers it for comparison.
    """
    if (mode := inventory.redis.replication) != "single":
        raise UsageError(
            f'--commit {variant} requires replication = "single", but {inventory.path} uses '
            f'"{mode}". Counts committed this way cannot be merged between replicas.'
        )
    if publish is not None:
        raise UsageError(
            f"--publish {publish} cannot be used with --commit {variant}, which always publishes "
            "every word."
        )


def require_valid_name(name: str) -> None:
    """Raise JobError if a job name is invalid. An empty name is allowed."""
    if name and not NAME.fullmatch(name):
        raise JobError(
            f"Invalid job name {name!r}. Use 1 to 64 letters, digits, '.', '_' or '-', starting "
            "with a letter or digit."
        )


def reading_options(spec: JobSpec) -> dict[str, Any]:
    """Return the values that an existing job has for the READING_OPTIONS.

    The column is None if the job counts plain text.
    """
    values = {name: getattr(spec, JOB_OPTIONS[name].field) for name in READING_OPTIONS}
    return values if spec.reading.has_records else values | {"column": None}


def _conflicts(request: JobRequest, spec: JobSpec) -> list[str]:
    """Return an existing job's settings that contradict the options given in the request."""
    stored = {
        **reading_options(spec),
        "publish": spec.publish,
        "commit": spec.commit,
        "repair": "manual" if spec.manual_repair else "auto",
        "write_quorum": spec.write_quorum or request.usual_quorum,
        **spec.options,
    }
    words: dict[tuple[str, object], str] = {
        ("encoding", ""): "utf-8",
        ("publish", 0): "all",
        ("publish", DEFAULT_PUBLISHED_WORDS): "auto",
    }
    conflicts = [
        f"no --{name}"
        if value is None
        else f"--{name.replace('_', '-')} {shlex.quote(words.get((name, value), str(value)))}"
        for name, value in stored.items()
        if request.given.get(name, value) != value
    ]
    if request.given.get("local") and spec.shared:
        conflicts.append("shared files instead of --local")
    return conflicts


def _has_other_workers(request: JobRequest, spec: JobSpec) -> bool:
    return request["workers"] not in (0, len(spec.workers) or request.all_workers)


def require_same_options(request: JobRequest, spec: JobSpec) -> None:
    """Raise JobError if the request tries to change how an existing job counts or stores words."""
    if conflicts := _conflicts(request, spec):
        raise JobError(
            f"Job {spec.name!r} uses {' and '.join(conflicts)}, which cannot be changed. To "
            "recount from scratch with other options, use --replace with --name and --input."
        )


def warn_of_ignored(request: JobRequest, spec: JobSpec, warn: Callable[[str], None]) -> None:
    """Warn about the options that an existing job does not follow, but that only affect speed."""
    size = request.given.get("split_size", "auto")
    for option, differs in (
        ("--split-size", size not in ("auto", spec.split_bytes)),
        ("--no-speculation", spec.speculate and request["no_speculation"]),
        ("--workers", _has_other_workers(request, spec)),
    ):
        if differs:
            warn(
                f"warning: {option} is ignored, because job {spec.name} keeps the settings that "
                "it started with."
            )


def require_same(request: JobRequest, spec: JobSpec) -> None:
    """Raise JobError if an existing job's settings conflict with the request."""
    if not request.input:
        require_same_options(request, spec)
        return
    differences = []
    if not input_patterns.is_same(spec.input, request.input):
        differences.append(f"input {input_patterns.format_globs(spec.input)!r}")
    # With --input, the request describes a whole job, so the defaults for reading apply too.
    reading = {name: request[name] for name in READING_OPTIONS}
    if not request.reading.has_records:
        reading["column"] = None
    differences += _conflicts(replace(request, given=request.given | reading), spec)
    if _has_other_workers(request, spec):
        differences.append(f"--workers {len(spec.workers) or 'all'}")
    # A reduce request may be checked before the name of its map job is known.
    if request.tasks and not (
        spec.tasks
        and spec.tasks == structs.replace(request.tasks, maps=request.tasks.maps or spec.tasks.maps)
    ):
        differences.append("the app, its files or its map-reduce options")
    if differences:
        name = spec.name
        remedy = f"run `fab delete-job --job {name}` first" if request.tasks else "add --replace"
        raise JobError(
            f"Job {name!r} already exists with different settings ({', '.join(differences)}). "
            f"Choose another --name, or {remedy}."
        )


def stream_request(
    inventory: Inventory, inputs: list[str], name: str | None, options: Mapping[str, Any]
) -> JobRequest:
    """Build the request for a stream from command options, as `job_request` does for a job."""
    stream = stream_options(**{key: options[key] for key in options if key not in JOB_OPTIONS})
    if bool(inputs) == bool(stream.watch):
        raise UsageError(
            "Specify the files to send with either --input '/path/*.txt' or --watch /path."
        )
    inputs = inputs or [f"{escape(stream.watch)}/*"]
    counting = {key: options[key] for key in options if key in JOB_OPTIONS}
    request = job_request(inventory, inputs, name=name, **counting)
    if stream.policy == "scale" and not any(scales(inventory, host) for host in inventory.origins):
        busiest = max(inventory.workers.per_host, *(host.workers for host in inventory.origins))
        raise UsageError(
            f"--policy scale needs spare workers. Set [workers] max_per_host above "
            f"{busiest} in {inventory.path} and run `fab provision`."
        )
    if not request.reading.is_csv:
        return replace(request, stream=stream)
    tweets = stream.schedule.batch  # each input is a batch of tweets
    return replace(request, stream=stream.rescheduled(batch=1), records=tweets)


def stream_options(
    *,
    rate: QuantityOption = None,
    ramp: TextOption = None,
    duration: QuantityOption = None,
    poisson: bool = False,
    seed: QuantityOption = None,
    batch: QuantityOption = None,
    loop: bool = False,
    policy: TextOption = None,
    in_flight: QuantityOption = None,
    window: QuantityOption = None,
    watch: str | os.PathLike[str] | None = None,
) -> Stream:
    """Validate the options and return the stream's settings.

    The start time is filled in later.

    Raises UsageError if an option is missing, is invalid or conflicts with another option.
    """
    if watch:
        if (rate, ramp, batch) != (None, None, None) or loop or poisson:
            raise UsageError(
                "--watch sends files as they arrive, so it cannot be used with --rate, --ramp, "
                "--loop, --poisson or --batch."
            )
        if policy == "shed":
            raise UsageError("--policy shed cannot be used with --watch, which counts every file.")
        if "://" in (watch := os.fspath(watch).removeprefix(FILE)):
            raise UsageError(f"--watch must be a directory on the hosts, got the URL {watch}.")
        rate = "1"  # not used
    if (rate is None) == (ramp is None):
        raise UsageError(
            "Specify the number of files per second with either --rate or --ramp. For example, "
            "use --rate 20, --rate max, or --ramp 20:200:60 (from 20 to 200 over 60 s)."
        )
    first = last = seconds = 0.0
    if ramp is not None:
        parts = ramp.split(":")
        if len(parts) != 3:
            raise UsageError(f"--ramp must be FROM:TO:SECONDS, such as 20:200:60, got {ramp!r}.")
        first, last = (RATE.option("--ramp", part) for part in parts[:2])
        seconds = DURATION.option("--ramp", parts[2])
    else:
        first = RATE.or_word("max", 1.0).option("--rate", rate)
    if seed is not None and not poisson:
        raise UsageError("--seed requires --poisson, because only Poisson schedules are random.")
    length = DURATION.optional("--duration", duration, LOOP_SECONDS if loop else 0.0)
    if rate == "max" and policy in ("shed", "scale"):
        raise UsageError(
            f"--policy {policy} cannot be used with --rate max. Choose a fixed --rate."
        )
    if rate == "max" and duration is not None and length != TRIAL_SECONDS:
        raise UsageError(
            f"--duration cannot be used with --rate max, which tries each rate for "
            f"{TRIAL_SECONDS:g} s. To try a rate for longer, pass it to --rate."
        )
    if max(first, last) * length > MAX_INPUTS:
        raise UsageError(
            f"This stream would send up to {max(first, last) * length:,.0f} files, but the limit "
            f"is {MAX_INPUTS:,}. Choose a lower rate or a shorter --duration."
        )
    schedule = Schedule(
        begins=0.0,
        seconds=length,
        rate=first,
        ramp_rate=last,
        ramp_seconds=seconds,
        batch=count(1, 10_000).optional("--batch", batch, 1),
        poisson=poisson,
        seed=count().optional("--seed", seed, secrets.randbelow(10**6)) if poisson else 0,
        loop=loop,
    )
    return Stream(
        schedule,
        policy=POLICY.optional("--policy", policy, "block"),
        most_inputs=IN_FLIGHT.optional("--in-flight", in_flight, DEFAULT_IN_FLIGHT),
        most_bytes=DEFAULT_BYTES,
        window=WINDOW.optional("--window", window, 0.0),
        watch=absolute(os.fspath(watch)) if watch else "",
    )
