"""Start a job, or attach to one of the same name.

Four steps: plan (expand and check the inputs where the workers will read them), assign the files to
origins, prepare on every origin, activate on every origin. The first origin prepares last and
activates in the same call, which saves a call before the first split. Before the first activation
nothing has started; after it, calling start again completes the activation. The hosts then do the
job whether or not a controller follows it.
"""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any

from faultline.control import options
from faultline.control.cluster import Answer, Cluster, HostError
from faultline.control.deal_files import COMPRESSION, Row, assign_files, files_per_split, size_of
from faultline.control.jobs import commit_variants, input_patterns, job_names
from faultline.control.jobs.job_names import Names
from faultline.control.jobs.plan_files import plan
from provision.connect.hosts import results_or_raise
from provision.exit_codes import CommandError
from provision.inventory.model import Host

#: From this many files on, sending their list takes seconds, so it is reported.
MANY_FILES = 100_000
#: A job's name becomes part of Redis keys and file names.
NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,63}")

#: Number of the rules by which new jobs find words (wc/text/tokenizers.py).
WORD_RULES = 3

MIB = 1 << 20
#: Limits of an "auto" split, bytes; between them, every worker gets about SPLITS_PER_WORKER splits.
SMALLEST_SPLIT, LARGEST_SPLIT = MIB // 4, 16 * MIB
SPLITS_PER_WORKER = 4
#: A worker claims several small splits at a time: about this many bytes, at most this many splits,
#: and this many files.
BATCH_BYTES, BATCH_SPLITS, BATCH_FILES = MIB, 256, 4096
#: A worker claims fewer splits of a stream at a time: they are committed together, and the latency
#: of each file matters.
STREAM_SPLITS = 8
#: Seconds until the first input of a stream is due: a fixed part, and a part for each input.
BEGIN_SECONDS, BEGIN_SECONDS_EACH = 2.0, 20e-6
#: Attempts to activate a host that another controller has prepared for its own job.
ACTIVATION_TRIES = 3


class JobError(CommandError):
    """The job cannot be started or found as asked; the message says why and what to do."""

    kind = "job"


@dataclass(frozen=True)
class Request:
    """The options of a job.

    ``input``: globs in the form of input_patterns.py, or "". ``name``: may be "". ``is_new``: no
    job has this name. ``split_size``: "auto" or bytes. ``publish``: a number of words, 0 for all,
    None for the default. ``write_quorum``: 0 for the inventory's. ``workers``: a number, 0 for all.
    ``commit``: a variant (commit_variants.py), None for the default. ``stream``: the options of a
    stream (control/stream/options.py). ``records``: the number of tweets in an input, 0 for whole
    files. ``tasks``: the map or reduce tasks of a map-reduce job, whose inputs are ``rows``.
    ``repair``: "auto" or "manual", None for the default.
    """

    input: str
    name: str
    tokenizer: str
    encoding_errors: str
    split_size: int | str
    shared: bool
    speculate: bool = True
    write_quorum: int = 0
    workers: int = 0
    publish: int | None = None
    commit: str | None = None
    stream: Answer | None = None
    records: int = 0
    tasks: Answer | None = None
    rows: Sequence[Row] | None = None
    is_new: bool = False
    repair: str | None = None


@dataclass(frozen=True)
class Job:
    """A job on the hosts: its specification, and whether it existed before."""

    spec: Answer
    attached: bool

    @property
    def name(self) -> str:
        return str(self.spec["name"])


def start(
    cluster: Cluster,
    request: Request,
    begun: Callable[[str], None],
    delete: Callable[[str], None] | None = None,
    report: Callable[[str], None] = lambda _: None,
) -> Job:
    """Start the job, or attach to the one of that name. Raises JobError, HostError.

    ``begun(name)`` is called just before the first host may start: from then on the job exists.
    ``delete`` is called with the name of an existing job, which a new one then replaces. ``report``
    is called with a description of each step that takes long.
    """
    require_good_name(request.name)
    existing, names = None, None
    if request.name and not request.is_new:
        existing, names = _look_up(cluster, request.name)
    if (spec := existing) and not delete:
        require_same(request, spec)
        begun(spec["name"])
        results = activate(cluster, spec)
        if all(isinstance(answer, HostError) for answer in results.values()):
            results_or_raise(results)
        return Job(spec, attached=True)  # one host that answers is enough
    if not request.input:
        unknown = f"there is no job {request.name!r} to attach to; " if request.name else ""
        raise JobError(f"{unknown}name the files to count: --input '/path/*.txt'")
    shares = files_by_origin(cluster, request, report)
    if (files := sum(map(len, shares.values()))) >= MANY_FILES:
        report(f"sending the list of {files:,} files to the hosts")
    if existing and delete:
        delete(existing["name"])
        names = job_names.ask(cluster)
    if names:
        request = replace(request, name=job_names.available_name(request.name, names))
    spec = specify(cluster, request, shares)
    texts = _texts(spec, shares)
    del shares  # they are large with millions of files
    first, *others = map(cluster.inventory.host, spec["origins"])
    results_or_raise(cluster.on_all(lambda host: _prepare(cluster, host, spec, texts), others))
    begun(spec["name"])
    _prepare(cluster, first, spec, texts, "--activate")
    _activate_others(cluster, spec, texts)
    return Job(spec, attached=False)


def _activate_others(cluster: Cluster, spec: Answer, texts: dict[str, str]) -> None:
    """Activate a job that has started on its first origin. Raises HostError.

    If two controllers start a job of the same name, the first origin decides: the one that
    reached it first prepares the other hosts again.
    """
    others = {**spec, "origins": spec["origins"][1:]}
    for tries in range(ACTIVATION_TRIES, 0, -1):
        results = activate(cluster, others)
        refused = [name for name, answer in results.items() if isinstance(answer, HostError)]
        if not refused or tries == 1:
            results_or_raise(results)
            return
        prepared = cluster.on_all(
            lambda host: _prepare(cluster, host, spec, texts),
            [cluster.inventory.host(name) for name in refused],
        )
        if all(isinstance(answer, HostError) for answer in prepared.values()):
            results_or_raise(results)


def require_good_name(name: str) -> None:
    """Raise JobError unless a new job may have this name, or gets one because it is empty."""
    if name and not NAME.fullmatch(name):
        raise JobError(
            f"job name {name!r}: use 1 to 64 letters, digits, '.', '_' or '-', beginning with a "
            "letter or digit"
        )


def find(cluster: Cluster, name: str = "") -> Answer | None:
    """Return the specification of the named or latest job; None if no reachable host has one.

    The name of a deleted job finds the job that was started under this name afterwards.
    """
    return _look_up(cluster, name)[0]


def _look_up(cluster: Cluster, name: str) -> tuple[Answer | None, Names | None]:
    """Return what ``find`` does, and also all names if no job has exactly this name."""
    if spec := _find(cluster, name):
        return spec, None
    names = job_names.ask(cluster)
    later = job_names.successor(name, names)
    return (_find(cluster, later) if later else None), names


def _find(cluster: Cluster, name: str) -> Answer | None:
    origins = cluster.inventory.origins
    results = cluster.on_all(lambda host: cluster.ask(host, "job", "--job", name), origins)
    specs = [spec for spec in results.values() if not isinstance(spec, HostError) and spec]
    if not specs and all(isinstance(spec, HostError) for spec in results.values()):
        results_or_raise(results)
    return max(specs, key=lambda spec: float(spec["created"]), default=None)


def require(cluster: Cluster, name: str = "") -> Answer:
    """Return a job's specification, as ``find`` does. Raises JobError if there is none."""
    spec, names = _look_up(cluster, name)
    if spec is None:
        assert names is not None  # set if no job was found  # noqa: S101
        raise JobError(job_names.not_found_message(name, names))
    return spec


def require_same(request: Request, spec: Answer) -> None:
    """Raise JobError unless this existing job is the requested one."""
    if not request.input:
        return
    requested = {
        "input": request.input,
        "tokenizer": request.tokenizer,
        "errors": request.encoding_errors,
    }
    existing = {
        "publish": 0,
        "workers": [],
        **spec,
    }  # the job may have been started before that option existed
    differences = [
        f"{key} {input_patterns.format_globs(existing[key])!r}"
        for key, value in requested.items()
        if existing[key] != value
    ]
    if request.workers not in (0, len(existing["workers"])):
        differences.append(f"--workers {len(existing['workers']) or 'all'}")
    if request.publish not in (None, existing["publish"]):
        words = {0: "all", options.FIRST_WORDS: "auto"}
        differences.append(f"publish {words.get(existing['publish'], existing['publish'])}")
    if request.commit not in (None, commit_variants.commit_variant(spec)):
        differences.append(f"--commit {commit_variants.commit_variant(spec)}")
    if request.repair not in (None, repair := "manual" if spec.get("manual_repair") else "auto"):
        differences.append(f"--repair {repair}")
    if not (request.tasks or {}).items() <= (spec.get("tasks") or {}).items():
        differences.append("another app, or other options of map-reduce")
    if differences:
        name = spec["name"]
        remedy = f"delete it: fab delete-job --job {name}" if request.tasks else "--replace it"
        raise JobError(
            f"job {name!r} exists with other options ({', '.join(differences)}); "
            f"choose another --name, or {remedy}"
        )


def files_by_origin(
    cluster: Cluster, request: Request, report: Callable[[str], None] = lambda _: None
) -> dict[str, list[Row]]:
    """Return each origin's files: a share if all hosts see the same files, else its own.

    Raises JobError, HostError.
    """
    origins = [host.name for host in cluster.inventory.origins]
    if request.stream and request.stream["watch"]:
        return {name: [] for name in origins}  # the first one watches the folder
    if request.rows is not None:
        return assign_files(request.rows, origins)
    listings = plan(
        cluster,
        request.input,
        request.tokenizer,
        request.shared,
        request.encoding_errors,
        records=request.records,
        report=report,
    )
    if request.shared:
        rows = [row for listing in listings.values() for row in listing]
        if request.stream:  # equal numbers, as all origins send at the same rate
            return {name: rows[index :: len(origins)] for index, name in enumerate(origins)}
        return assign_files(rows, origins)
    if not any(listings.values()):
        raise JobError(f"no file matches {input_patterns.format_globs(request.input)} on any host")
    return listings


def specify(cluster: Cluster, request: Request, shares: dict[str, list[Row]]) -> dict[str, Any]:
    """Return the job's specification, as hosts store it."""
    sizes = [size_of(row) for share in shares.values() for row in share]
    total = sum(sizes)
    workers = _workers(cluster, request.workers)
    split = request.split_size
    if not isinstance(split, int):
        split = max(SMALLEST_SPLIT, min(LARGEST_SPLIT, total // (len(workers) * SPLITS_PER_WORKER)))
    encodings = {row[COMPRESSION] for share in shares.values() for row in share} - {"none", "gzip"}
    commit = request.commit or commit_variants.DELTA
    has_deltas = commit == commit_variants.DELTA
    # Hosts of an earlier version refuse a job with any of these.
    newer_options = {
        "encodings": sorted(encodings),
        "workers": workers if request.workers else [],
        "commit": "" if has_deltas else commit,
        "stream": request.stream and _with_start_time(request.stream, len(sizes)),
        "tasks": request.tasks,
        "rules": None if request.tasks else WORD_RULES,
        "manual_repair": request.repair == "manual",
    }
    mean = total // max(1, len(sizes))
    files_in_split = max((files_per_split(rows) for rows in shares.values()), default=1)
    # The mean size of a split; a shared split is at most SMALLEST_SPLIT bytes.
    mean = max(1, min(split, max(mean, min(SMALLEST_SPLIT, files_in_split * mean))))
    max_splits = STREAM_SPLITS if request.stream else BATCH_SPLITS
    publish = options.FIRST_WORDS if request.publish is None else request.publish
    return {
        "name": request.name or job_names.automatic("stream" if request.stream else "job"),
        "input": request.input,
        "tokenizer": request.tokenizer,
        "errors": request.encoding_errors,
        "split_bytes": split,
        # Without deltas, splits are committed one after the other; and a task may take long.
        "batch": max(1, min(max_splits, BATCH_BYTES // mean, BATCH_FILES // files_in_split))
        if has_deltas and not request.tasks
        else 1,
        "origins": sorted(shares),
        "shared": request.shared,
        "created": time.time(),
        # Without atomic commits a speculative copy would count as well.
        "speculate": request.speculate and commit not in commit_variants.NOT_ATOMIC,
        "write_quorum": request.write_quorum,
        # Without deltas every word is in the sorted set.
        "publish": publish if has_deltas else 0,
    } | {key: value for key, value in newer_options.items() if value}


def _with_start_time(stream: Answer, inputs: int) -> Answer:
    """Return the stream with a start time by which all hosts have received it."""
    begins = time.time() + BEGIN_SECONDS + inputs * BEGIN_SECONDS_EACH
    return {**stream, "schedule": {**stream["schedule"], "begins": begins}}


def _workers(cluster: Cluster, number: int) -> list[str]:
    """Return the names of `number` workers, taken from all hosts in turn; of all workers for 0."""
    inventory = cluster.inventory
    names = [
        f"{host.name}/worker-{index}"
        for index in range(inventory.workers.per_host)
        for host in inventory.hosts
    ]
    return names[:number] if number else names


def prepare(cluster: Cluster, spec: Answer, shares: dict[str, list[Row]]) -> None:
    """Store the job durably on all its origins, without starting it. Raises HostError."""
    texts = _texts(spec, shares)
    hosts = map(cluster.inventory.host, spec["origins"])
    results_or_raise(cluster.on_all(lambda host: _prepare(cluster, host, spec, texts), hosts))


def _texts(spec: Answer, shares: dict[str, list[Row]]) -> dict[str, str]:
    """Return each share as JSON, in the form of wc/jobs/planning.py.

    All hosts get the same texts, because writing a million files as JSON takes a second.
    """
    tasks = spec.get("tasks")
    # A map task starts a process, which takes as long as mapping 100 kB.
    more = {"shared_bytes": spec["split_bytes"]} if tasks else {}
    return {
        name: json.dumps({"files": rows, "share": files_per_split(rows, tasks), **more})
        for name, rows in shares.items()
    }


def _prepare(
    cluster: Cluster, host: Host, spec: Answer, texts: dict[str, str], *words: str
) -> Answer:
    # With shared files, any origin may adopt another's splits, even if it never reached that one.
    others = [name for name in texts if name != host.name and spec["shared"]]
    peers = ", ".join(f"{json.dumps(name)}: {texts[name]}" for name in others)
    stdin = f'{texts[host.name][:-1]}, "spec": {json.dumps(spec)}, "peers": {{{peers}}}}}'
    return cluster.ask(host, "prepare", *words, stdin=stdin)


def activate(cluster: Cluster, spec: Answer) -> dict[str, Answer | HostError]:
    """Start a prepared job on every origin where it has not started. Returns answers by host."""

    def on(host: Host) -> Answer:
        words = ("--job", spec["name"], "--created", repr(spec["created"]))
        return cluster.ask(host, "activate", *words)

    return cluster.on_all(on, cluster.origins(spec))


def all_origins(cluster: Cluster, spec: Answer) -> list[Host]:
    """Return all origins of a job. Raises JobError if one was removed from the inventory."""
    hosts = cluster.origins(spec)
    if removed := set(spec["origins"]) - {host.name for host in hosts}:
        raise JobError(
            f"job {spec['name']} has files of {', '.join(sorted(removed))}, not in the inventory: "
            "put the host back, or count all files anew: "
            f"fab start-job --replace --name {spec['name']} --input ..."
        )
    return hosts


def retry_dead(cluster: Cluster, name: str = "") -> tuple[Answer, int]:
    """Try a job's dead splits again. Returns its specification, and the number of these splits.

    Raises JobError, and HostError if some host or replica does not answer.
    """
    spec = require(cluster, name)
    hosts = all_origins(cluster, spec)
    results = results_or_raise(
        cluster.on_all(lambda host: cluster.ask(host, "retry-dead", "--job", spec["name"]), hosts)
    )
    return spec, sum(answer["revived"] for answer in results.values())
