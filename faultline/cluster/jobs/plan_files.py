"""List a job's input files on the hosts, and decide which host will count each of them.

A job's files are listed on one host if the files are shared, or if the cluster has a single
replica. This could miss files that exist only on other SSH hosts. Planning therefore checks that
the other hosts have either identical copies or no matching files.
"""

from __future__ import annotations

import gc
import heapq
import json
import os
import shlex
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from urllib.parse import urlsplit
from zlib import crc32

from faultline.cluster.jobs import input_notes, input_patterns
from faultline.cluster.jobs.job_lookup import JobError
from faultline.cluster.jobs.job_request import JobRequest
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline_common.files.redaction import is_link, printable
from faultline_common.files.user_paths import FILE
from faultline_common.reporting.formats import format_list
from faultline_common.wording import plural, sentence
from provision.connect.factory import capabilities
from provision.connect.hosts import results_or_raise, split_results
from provision.inventory.schema import Host, Inventory
from wc.jobs.input_findings import Findings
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

#: Reading a shared file system in full on every host would take longer than the job. If the
#: inventory says that files are shared, only the beginnings of this many files are compared.
SAMPLE_FILES, SAMPLE_BYTES = 1000, 1 << 16
IF_SHARED = "If all hosts see the same files, set shared_files = true under [job]."
#: Prints a digest of each file, or of its first bytes. It only needs the standard library.
DIGESTS = """
import hashlib, json, sys
paths, limit = json.load(sys.stdin)
for path in paths:
    with open(path, "rb") as file:
        digest = hashlib.sha256(file.read(limit)) if limit else hashlib.file_digest(file, "sha256")
    print(digest.hexdigest())
"""


def files_by_origin(
    cluster: JobHosts, request: JobRequest, report: Callable[[str], None], findings: Findings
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
            _require_one_folder(cluster, watcher, request.stream.watch)
        return {name: [] for name in origins}  # the first origin watches the directory
    if request.rows is not None:
        return assign_files(request.rows, origins)
    listings = plan(
        cluster,
        request.input,
        request.reading,
        request.shared,
        findings,
        records=request.records,
        report=report,
    )
    input_notes.require_field(request.reading, findings)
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
        field=reading.column if reading.by_field else "",
        quoting=reading.quoting,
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
            if others := _unlisted(cluster.inventory, listed, pattern):
                request_any = request.replace(none_ok=True)
                theirs = cluster.on_all(lambda h: cluster.call(h, request_any)["files"], others)
                known = {row[0] for row in answered[first.name]["files"]}
                if any(r[0] not in known for rs in split_results(theirs)[0].values() for r in rs):
                    answered[first.name] = cluster.call(first, request)  # it may be a new file
                rows = answered[first.name]["files"]
                _require_copies(cluster, first, rows, theirs, shared=shared, report=report)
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
        for url in filter(is_remote, {row[0] for row in listings[name]}):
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
            answers, _ = split_results(cluster.call_each(hosts, CountScannedFiles()))
            counts = [one["files"] for one in answers.values() if one["files"] is not None]
            # A host stops reporting a count once it starts sending the list.
            progress = (
                f"{plural(sum(counts), 'file')} so far" if counts else "receiving the file list"
            )
            if (counts or reported) and not stop.is_set():
                reported = True
                report(f"planning: {progress}")

    threading.Thread(target=poll, name="planning", daemon=True).start()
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


def is_remote(path: str) -> bool:
    """Return True if a path or glob is a URL that means the same on every host."""
    if is_link(path):
        return urlsplit(path).hostname not in ("localhost", "127.0.0.1", "::1")
    return "://" in path and not path.startswith(FILE)


def _unlisted(inventory: Inventory, listed: Sequence[Host], globs: str) -> list[Host]:
    """Return the hosts that may have matching files which the ``listed`` hosts cannot see."""
    own = f"{inventory.folder(listed[0])}/"  # where the sample job's text is
    if capabilities(inventory).is_local or all(
        is_remote(glob) or glob.startswith(own) for glob in globs.split("\n")
    ):
        return []
    return [host for host in inventory.hosts if host not in listed]


def _require_copies(
    cluster: JobHosts,
    first: Host,
    rows: list[Row],
    listings: dict[str, list[Row] | HostError],
    *,
    shared: bool,
    report: Callable[[str], None],
) -> None:
    """Raise JobError unless each file in ``listings`` is identical to one of ``first``'s ``rows``.

    If the files are ``shared``, a host that could not list them is ignored, because jobs must be
    able to start while a host is down.
    """
    inventory, (answered, failed) = cluster.inventory, split_results(listings)
    if failed and not shared:
        name, error = next(iter(failed.items()))
        reason = sentence(str(error).removeprefix(f"{name}: "))
        raise JobError(
            f"Cannot tell whether {name} has files that the job would skip. {reason} {IF_SHARED}"
        )

    def refuse(name: str, path: str, problem: str) -> JobError:
        advice = _advice(inventory, first, shared=shared)
        return JobError(f"{printable(path)} on {name} {problem} {first.name}. {advice}")

    sizes = {path: size for path, size, *_ in rows}
    copies = {}
    for name, listing in answered.items():
        theirs = {path: size for path, size, *_ in listing if not is_remote(path)}
        for path, size in theirs.items():
            if size != sizes.get(path):
                raise refuse(
                    name, path, "differs from the copy on" if path in sizes else "is not on"
                )
        if paths := [path.removeprefix(FILE) for path in theirs if not is_link(path)]:
            copies[name] = paths[:: 1 + len(paths) // SAMPLE_FILES] if shared else paths
    if not copies:
        return
    # Different files can have the same size and even the same mtime, so compare their contents.
    wanted = copies | {first.name: sorted({path for paths in copies.values() for path in paths})}
    digests = cluster.on_all(
        lambda host: _digests(cluster, host, wanted[host.name], SAMPLE_BYTES if shared else 0),
        map(inventory.host, wanted),
    )
    found = split_results(digests)[0] if shared else results_or_raise(digests)
    originals = found.pop(first.name, {})
    for name, theirs_by_path in found.items():
        for path, digest in theirs_by_path.items():
            if digest != originals.get(path, digest):
                raise refuse(name, path, "differs from the copy on")
    if not shared:
        report(
            f"Files on {format_list(copies)} are identical to {first.name}'s, so they count once."
        )


def _require_one_folder(cluster: JobHosts, watcher: Host, folder: str) -> None:
    """Raise JobError if another host has its own directory named ``folder``, or may have one."""
    if not _unlisted(cluster.inventory, [watcher], folder):
        return
    # A shared directory has the same inode and time of birth on every host.
    command = f"stat -L -c '%i %W' -- {shlex.quote(folder)} || :"
    user = cluster.inventory.worker_user
    results = cluster.on_all(lambda host: cluster.connector(host).run(command, user=user).stdout)
    identities = results_or_raise(results)
    if names := [
        name for name, one in identities.items() if one not in ("", identities[watcher.name])
    ]:
        raise JobError(
            f"Only {watcher.name} would watch {printable(folder)}, so files that arrive on"
            f" {format_list(names)} would not be counted. Watch a directory that exists only on"
            f" {watcher.name}. {IF_SHARED}"
        )


def _digests(cluster: JobHosts, host: Host, paths: list[str], limit: int) -> dict[str, str]:
    python = f"{cluster.inventory.folder(host)}/env/bin/python"
    done = cluster.connector(host).run(
        shlex.join([python, "-I", "-c", DIGESTS]),
        user=cluster.inventory.worker_user,
        stdin=json.dumps([paths, limit]),
        check=False,
        timeout=None,
    )
    if done.exit_code != 0:
        reason = done.stderr.strip().rpartition("\n")[2]
        raise HostError(host.name, f"Cannot compare the input files with other hosts. {reason}")
    return dict(zip(paths, done.stdout.split(), strict=True))


def _advice(inventory: Inventory, first: Host, *, shared: bool) -> str:
    if shared:
        return (
            "The inventory sets shared_files = true, so only one host's files would be counted."
            " Give all hosts the same files, or remove the setting."
        )
    if (mode := inventory.redis.replication) != "crdt":
        return (
            f'With replication = "{mode}", only the files on {first.name} are counted. Collect the'
            ' files there, or set replication = "crdt" so that each host counts its own.'
        )
    return "This job does not count files on that host. Start a new job to include them."
