"""List a job's input files on the hosts, and decide which host will count each of them."""

from __future__ import annotations

import gc
import heapq
import os
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from zlib import crc32

from cgroups.common.wording import plural
from faultline.jobs import input_patterns, other_hosts
from faultline.jobs.job_lookup import JobError
from faultline.jobs.job_request import JobRequest
from faultline.wc_client.job_hosts import HostError, JobHosts
from provision.connect.hosts import results_or_raise, split_results
from provision.inventory.schema import Host
from wc.jobs.findings import Findings
from wc.jobs.job_options import Reading
from wc.jobs.tasks import Tasks
from wc.requests.input_requests import CountScannedFiles, PlanFiles, Row

#: The delay before the first progress report and the interval between reports, in seconds. Each
#: report queries the hosts, which takes some CPU time away from planning.
FIRST_SECONDS, REPORT_SECONDS = 0.7, 5.0
#: The indexes of a row's size in bytes, and of its compression.
SIZE, COMPRESSION = 1, 3
#: The COMPRESSION value that marks a row as a batch of records.
RECORDS = "records"
#: When an origin receives at least MANY files, up to FILES_PER_SPLIT small files share a split.
#: Otherwise each file gets its own split, which costs at most half a second and isolates failures.
MANY, FILES_PER_SPLIT = 2000, 64
#: The corresponding limits for map tasks, which each start a process.
MANY_MAPS, FILES_PER_MAP = 16, 1024


def files_by_origin(
    cluster: JobHosts,
    request: JobRequest,
    report: Callable[[str], None] = lambda _: None,
    findings: Findings | None = None,
) -> dict[str, list[Row]]:
    """Decide which files each host will count.

    If the hosts share their files, the files are divided among them. Otherwise, each host counts
    its local files. Whatever the hosts notice about the files is added to ``findings``.

    Raises HostError if the files cannot be listed, or JobError if some would be skipped, or if the
    hosts use local files and no files match.
    """
    origins = [host.name for host in cluster.inventory.origins]
    if request.stream and request.stream.watch:
        if not request.shared:
            watcher = cluster.inventory.host(min(origins))
            other_hosts.require_one_folder(cluster, watcher, request.stream.watch)
        return {name: [] for name in origins}  # the first origin watches the directory
    if request.rows is not None:
        return assign_files(request.rows, origins)
    listings = plan(
        cluster,
        request.input,
        request.reading,
        request.shared,
        findings or Findings(),
        records=request.records,
        report=report,
    )
    if request.shared:
        rows = [row for listing in listings.values() for row in listing]
        if request.stream:  # divide by file count, because all origins send at the same rate
            return {name: rows[index :: len(origins)] for index, name in enumerate(origins)}
        return assign_files(rows, origins)
    if not any(listings.values()):
        raise JobError(f"No files match {input_patterns.format_globs(request.input)} on any host.")
    return listings


def plan(
    cluster: JobHosts,
    pattern: str,
    reading: Reading,
    shared: bool,
    findings: Findings,
    *,
    none_ok: bool = False,
    records: int = 0,
    origins: Sequence[Host] = (),
    report: Callable[[str], None] = lambda _: None,
) -> dict[str, list[Row]]:
    """Return the files that match ``pattern`` on each of the ``origins`` (default: all of them).

    If the hosts share their files, only one host's list is returned. Either way, each URL is listed
    once. The result normally has one row per file. If ``records`` is nonzero, each row is instead a
    batch of that many records.

    Whatever the hosts notice about the files is added to ``findings``. ``report`` is called with
    progress messages if planning is slow.

    Raises HostError if a required host is unreachable or fails to list the files, or JobError if
    another host has files that would be skipped.
    """
    origins = origins or cluster.inventory.origins
    request = PlanFiles(
        input=pattern,
        tokenizer=reading.tokenizer,
        errors=reading.errors,
        encoding=reading.encoding,
        column=reading.column,
        records=records,
        none_ok=none_ok or not shared,
    )
    was_enabled = gc.isenabled()
    gc.disable()  # with a million files, collection takes longer than parsing and frees nothing
    try:
        with _reporting(cluster, origins, report):
            if shared:
                listing = cluster.call_first(origins, request)
                answered = {listing["host"]: listing}
            else:
                answered = results_or_raise(cluster.call_each(origins, request))
            first, *_ = listed = [cluster.inventory.host(name) for name in answered]
            if others := other_hosts.unlisted(cluster.inventory, listed, pattern):
                request_any = request.replace(none_ok=True)
                theirs = cluster.on_all(lambda h: cluster.call(h, request_any)["files"], others)
                known = {row[0] for row in answered[first.name]["files"]}
                if any(r[0] not in known for rs in split_results(theirs)[0].values() for r in rs):
                    answered[first.name] = cluster.call(first, request)  # it may be a new file
                rows = answered[first.name]["files"]
                other_hosts.require_copies(
                    cluster, first, rows, theirs, shared=shared, report=report
                )
        for answer in answered.values():
            findings.merge(answer["findings"])
        listings = {name: answer["files"] for name, answer in answered.items()}
        return _urls_once(listings) if "://" in pattern else listings
    finally:
        if was_enabled:
            gc.enable()


def _urls_once(listings: dict[str, list[Row]]) -> dict[str, list[Row]]:
    """Keep each URL in only one host's list, and choose the same host again in an update."""
    seen_by: dict[str, list[str]] = {}
    for name in sorted(listings):
        for url in filter(other_hosts.is_remote, {row[0] for row in listings[name]}):
            seen_by.setdefault(url, []).append(name)
    owner = {url: names[crc32(os.fsencode(url)) % len(names)] for url, names in seen_by.items()}
    return {
        name: [row for row in rows if owner.get(row[0], name) == name]
        for name, rows in listings.items()
    }


@contextmanager
def _reporting(
    cluster: JobHosts, hosts: Iterable[Host], report: Callable[[str], None]
) -> Iterator[None]:
    stop = threading.Event()

    def poll() -> None:
        wait, reported = FIRST_SECONDS, False
        while not stop.wait(wait):
            wait = REPORT_SECONDS
            results = cluster.call_each(hosts, CountScannedFiles())
            numbers = [a["files"] for a in results.values() if not isinstance(a, HostError)]
            counts = [count for count in numbers if count is not None]
            # A host stops reporting a count once it starts sending the list.
            progress = (
                f"{plural(sum(counts), 'file')} so far" if counts else "receiving the file list"
            )
            if (counts or reported) and not stop.is_set():
                reported = True
                report(f"planning: {progress}")

    thread = threading.Thread(target=poll, name="planning", daemon=True)
    thread.start()
    try:
        yield
    finally:
        stop.set()


def assign_files(files: Sequence[Row], origins: Sequence[str]) -> dict[str, list[Row]]:
    """Assign each file, largest first, to the host with the fewest bytes so far.

    Each host's files stay in their original order. The busiest host gets at most a third more data
    than it would in an optimal assignment (Graham, "Bounds on multiprocessing timing anomalies",
    1969).
    """
    loads = [(0, 0, index) for index in range(len(origins))]  # bytes, files, origin
    sizes = [row[SIZE] for row in files]
    owner = [0] * len(files)
    for number in sorted(range(len(files)), key=sizes.__getitem__, reverse=True):
        load, count, index = loads[0]
        owner[number] = index
        heapq.heapreplace(loads, (load + sizes[number], count + 1, index))
    shares: list[list[Row]] = [[] for _ in origins]
    for row, index in zip(files, owner, strict=True):
        shares[index].append(row)
    return dict(zip(origins, shares, strict=True))


def size_of(row: Row) -> int:
    """Return the size in bytes of a file or a batch of records."""
    return int(row[-1] if row[COMPRESSION] == RECORDS else row[SIZE])


def files_per_split(rows: Sequence[Row], reading: Reading, tasks: Tasks | None = None) -> int:
    """Return the maximum number of files that can share a split.

    ``rows`` lists the files being assigned to one host. Pass ``tasks`` for a map-reduce job.
    """
    if reading.is_csv:  # each file has its own header
        return 1
    if tasks is None:
        return FILES_PER_SPLIT if len(rows) >= MANY else 1
    # The `most_bad` limit is per task, so grouping files would allow fewer bad records in total.
    shares = tasks.kind == "map" and not tasks.most_bad and len(rows) >= MANY_MAPS
    return FILES_PER_MAP if shares else 1
