"""List a job's input files on the hosts that will read them."""

from __future__ import annotations

import gc
import os
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from zlib import crc32

from cgroups.common.wording import plural
from faultline.jobs.planning import other_hosts
from faultline.wc_client.hosts import HostError, JobHosts
from provision.connect.hosts import results_or_raise, split_results
from provision.inventory.model import Host
from wc.jobs.findings import Findings
from wc.jobs.reading import Reading
from wc.requests.input_requests import CountScannedFiles, PlanFiles, Row

#: The delay before the first progress report and the interval between reports, in seconds. Each
#: report queries the hosts, which takes some CPU time away from planning.
FIRST_SECONDS, REPORT_SECONDS = 0.7, 5.0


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
