"""List a job's input files on the hosts, and decide which host will count each of them."""

from __future__ import annotations

import gc
import heapq
import os
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from zlib import crc32

from msgspec import structs

from faultline.cluster.jobs.inputs import input_notes, twice_listed, unlisted_hosts
from faultline.cluster.jobs.inputs.file_rows import PATH, SIZE, FilesByHost, all_rows, paths_of
from faultline.cluster.jobs.job_lookup import JobError
from faultline.cluster.jobs.options import input_patterns
from faultline.cluster.jobs.options.input_patterns import is_remote
from faultline.cluster.jobs.options.job_request import JobRequest
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline_common.wording import plural
from provision.connect.hosts import results_or_raise, split_results
from provision.inventory.schema import Host
from wc.jobs.input_findings import Findings
from wc.jobs.job_options import Reading
from wc.jobs.tasks import Tasks
from wc.requests.input_requests import CountScannedFiles, PlanFiles, PlanReply, Row

#: The delay before the first progress report and the interval between reports, in seconds. Each
#: report queries the hosts, which takes some CPU time away from planning.
FIRST_REPORT_SECONDS = 0.7
REPORT_INTERVAL_SECONDS = 5.0

#: When an origin receives at least this many files, up to FILES_PER_SPLIT small files share a
#: split. Otherwise each file gets its own split, which costs at most half a second and isolates
#: failures.
GROUPING_THRESHOLD = 2000
FILES_PER_SPLIT = 64
#: The corresponding limits for map tasks, which each start a process.
MAP_GROUPING_THRESHOLD = 16
FILES_PER_MAP = 1024


def files_by_origin(
    cluster: JobHosts, request: JobRequest, report: Callable[[str], None], findings: Findings
) -> FilesByHost:
    """Decide which files each host will count.

    If the hosts share their files, the files are divided among them. Otherwise, each host counts
    its local files. Whatever the hosts notice about the files is added to ``findings``.

    Raises HostError if the files cannot be listed, or JobError if some would be skipped, or if the
    hosts use local files and no files match.
    """
    origins = [host.name for host in cluster.inventory.origins]

    # A stream that watches a directory starts without files. The first origin finds them later.
    if request.stream and request.stream.watch:
        if not request.shared:
            watcher = cluster.inventory.host(min(origins))  # the first origin by name
            unlisted_hosts.require_single_folder(cluster, watcher, request.stream.watch)
        return {origin: [] for origin in origins}

    if request.files is not None:
        return assign_files(request.files, origins)

    listings = list_files(
        cluster,
        request.input,
        request.reading,
        findings,
        shared=request.shared,
        records_per_batch=request.records_per_input,
        report=report,
    )
    input_notes.require_field(request.reading, findings)

    if request.shared:
        rows = list(all_rows(listings))
        if request.stream:  # All origins send at the same rate, so they need equally many files.
            return {origin: rows[index :: len(origins)] for index, origin in enumerate(origins)}
        return assign_files(rows, origins)

    if not any(listings.values()):
        globs = input_patterns.format_globs(request.input)
        raise JobError(f"No files match {globs} on any host.")
    return listings


def list_files(
    cluster: JobHosts,
    globs: str,
    reading: Reading,
    findings: Findings,
    *,
    shared: bool,
    allow_no_match: bool = False,
    records_per_batch: int = 0,
    origins: Sequence[Host] = (),
    report: Callable[[str], None] = lambda _: None,
) -> FilesByHost:
    """Return the files that match ``globs`` on each of the ``origins`` (default: all of them).

    If the hosts share their files, only one host's list is returned. Either way, each URL is listed
    once. The result normally has one row per file. If ``records_per_batch`` is nonzero, each row is
    instead a batch of that many records.

    Whatever the hosts notice about the files is added to ``findings``. ``report`` is called with
    progress messages if planning is slow.

    Raises HostError if a required host is unreachable or fails to list the files, or JobError if
    a file would be skipped or counted twice.
    """
    origins = origins or cluster.inventory.origins
    request = PlanFiles(
        input=globs,
        tokenizer=reading.tokenizer,
        errors=reading.errors,
        encoding=reading.encoding,
        column=reading.column,
        field=reading.column if reading.by_field else "",
        quoting=reading.quoting,
        odd_quotes=reading.odd_quotes,
        records=records_per_batch,
        none_ok=allow_no_match or not shared,
    )

    with _garbage_collection_paused():
        with _reporting_progress(cluster, origins, report):
            replies = _request_listings(cluster, origins, request, shared=shared, report=report)

        listings = {}
        for host, reply in replies.items():
            findings.merge(reply.findings)
            listings[host] = reply.files

        if len(listings) > 1:
            twice_listed.require_separate_files(cluster, listings)

        has_urls = "://" in globs
        return _without_duplicate_urls(listings) if has_urls else listings


def _request_listings(
    cluster: JobHosts,
    origins: Sequence[Host],
    request: PlanFiles,
    *,
    shared: bool,
    report: Callable[[str], None],
) -> dict[str, PlanReply]:
    """Have the origins list their files, and return the replies by host.

    If the files are ``shared``, only one origin is asked. Raises JobError if a host that was not
    asked has files that would be skipped.
    """
    if shared:
        reply = cluster.call_first(origins, request)
        replies = {reply.host: reply}
    else:
        replies = results_or_raise(cluster.call_each(origins, request))

    listed_hosts = [cluster.inventory.host(name) for name in replies]
    other_hosts = unlisted_hosts.to_check(cluster.inventory, listed_hosts, request.input)
    if not other_hosts:
        return replies

    lenient = structs.replace(request, none_ok=True)
    other_files = cluster.on_all(lambda host: cluster.call(host, lenient).files, other_hosts)

    # A file that only another host has seen may have just been created, so look for it again.
    source = listed_hosts[0]
    if _has_unlisted_files(other_files, replies[source.name].files):
        replies[source.name] = cluster.call(source, request)

    source_files = replies[source.name].files
    unlisted_hosts.require_copies(
        cluster, source, source_files, other_files, shared=shared, report=report
    )
    return replies


def _has_unlisted_files(results: Mapping[str, list[Row] | HostError], listed: list[Row]) -> bool:
    """Return True if a host that responded has a file that is not among the ``listed`` files."""
    files_by_host, _ = split_results(results)
    listed_paths = set(paths_of(listed))
    return any(row[PATH] not in listed_paths for row in all_rows(files_by_host))


def _without_duplicate_urls(listings: FilesByHost) -> FilesByHost:
    """Return the listings with each URL in only one host's list.

    The host is chosen by a hash of the URL, so that a later update of the job picks the same one.
    """
    hosts_by_url: dict[str, list[str]] = {}
    for host in sorted(listings):
        for path in set(paths_of(listings[host])):
            if is_remote(path):
                hosts_by_url.setdefault(path, []).append(host)

    owners = {}
    for url, hosts in hosts_by_url.items():
        stable_hash = crc32(os.fsencode(url))
        owners[url] = hosts[stable_hash % len(hosts)]

    # A local file has no entry in `owners`, and stays with the host that listed it.
    return {
        host: [row for row in rows if owners.get(row[PATH], host) == host]
        for host, rows in listings.items()
    }


@contextmanager
def _garbage_collection_paused() -> Iterator[None]:
    """Pause the collector. With a million files, it takes longer than parsing and frees nothing."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


@contextmanager
def _reporting_progress(
    cluster: JobHosts, hosts: Iterable[Host], report: Callable[[str], None]
) -> Iterator[None]:
    """Report how many files the hosts have found so far, until the block ends."""
    finished = threading.Event()

    def poll() -> None:
        has_reported = False
        finished.wait(FIRST_REPORT_SECONDS)
        while not finished.is_set():
            file_count = _count_scanned_files(cluster, hosts)
            if finished.is_set():  # The block ended while the hosts were being asked.
                return

            if file_count is not None:
                report(f"planning: {plural(file_count, 'file')} so far")
                has_reported = True
            elif has_reported:  # A host stops reporting a count once it starts sending the list.
                report("planning: receiving the file list")
            finished.wait(REPORT_INTERVAL_SECONDS)

    threading.Thread(target=poll, name="planning", daemon=True).start()
    try:
        yield
    finally:
        finished.set()


def _count_scanned_files(cluster: JobHosts, hosts: Iterable[Host]) -> int | None:
    """Return the number of files that the hosts have found so far, or None if none is scanning."""
    replies, _ = split_results(cluster.call_each(hosts, CountScannedFiles()))
    counts = [reply.files for reply in replies.values() if reply.files is not None]
    return sum(counts) if counts else None


def assign_files(files: Sequence[Row], origins: Sequence[str]) -> FilesByHost:
    """Assign each file, largest first, to the host with the fewest bytes so far.

    Each host's files stay in their original order. The busiest host gets at most a third more data
    than it would in an optimal assignment (Graham, "Bounds on multiprocessing timing anomalies",
    1969).
    """
    sizes = [row[SIZE] for row in files]
    largest_first = sorted(range(len(files)), key=sizes.__getitem__, reverse=True)

    # A heap of (bytes, number of files, index of the origin), with the least loaded origin on top.
    # Plain tuples keep the loop fast enough for millions of files.
    loads = [(0, 0, origin_index) for origin_index in range(len(origins))]
    owners = [""] * len(files)
    for file_index in largest_first:
        byte_count, file_count, origin_index = loads[0]
        owners[file_index] = origins[origin_index]
        heapq.heapreplace(loads, (byte_count + sizes[file_index], file_count + 1, origin_index))

    assigned: FilesByHost = {origin: [] for origin in origins}
    for row, owner in zip(files, owners, strict=True):
        assigned[owner].append(row)
    return assigned


def files_per_split(rows: Sequence[Row], reading: Reading, tasks: Tasks | None = None) -> int:
    """Return the maximum number of files that can share a split.

    ``rows`` lists the files being assigned to one host. Pass ``tasks`` for a map-reduce job.
    """
    if reading.is_csv:  # Each file has its own header.
        return 1
    if tasks is None:
        return FILES_PER_SPLIT if len(rows) >= GROUPING_THRESHOLD else 1

    # The `most_bad` limit is per task, so grouping files would allow fewer bad records in total.
    if tasks.kind != "map" or tasks.most_bad:
        return 1
    return FILES_PER_MAP if len(rows) >= MAP_GROUPING_THRESHOLD else 1
